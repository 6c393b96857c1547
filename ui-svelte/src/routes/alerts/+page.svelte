<script lang="ts">
	import AlertsPage from '$lib/features/incidents/AlertsPage.svelte';
</script>

<AlertsPage />
