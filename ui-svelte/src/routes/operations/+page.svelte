<script lang="ts">
	import OperationsList from '$lib/features/operations/OperationsList.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
</script>

<PageHeader title="Operations">
	{#snippet sub()}Actions on nodes since the launcher started, newest first{/snippet}
</PageHeader>
<OperationsList />
