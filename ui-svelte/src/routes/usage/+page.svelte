<script lang="ts">
	import UsagePage from '$lib/features/usage/UsagePage.svelte';
</script>

<UsagePage />
