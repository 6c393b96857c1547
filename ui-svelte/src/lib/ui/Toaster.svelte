<script lang="ts">
	import ToastCard from './ToastCard.svelte';
	import { toasts } from './toasts.svelte';

	// Where they cover no buttons of a page: in the free space of the sidebar, or at the top where there is none.
	let list: HTMLElement;
	let page: HTMLElement;

	// Everything outside the topmost modal dialog is inert, so they move into it.
	$effect(() => {
		const parent = (toasts.list.length > 0 && toasts.modals.at(-1)) || page;
		if (list.parentElement !== parent) parent.append(list);
		list.togglePopover(toasts.list.length > 0);
	});
</script>

<div bind:this={page} class="contents">
	<ol
		bind:this={list}
		popover="manual"
		aria-label="Notifications"
		class="pointer-events-none fixed inset-auto top-14 right-2 left-2 m-0 w-auto space-y-2 overflow-visible border-0 bg-transparent p-0 text-ink sm:left-auto sm:w-96 lg:top-auto lg:right-auto lg:bottom-36 lg:left-3 lg:w-50"
	>
		{#each toasts.list as toast (toast.id)}
			<ToastCard {toast} />
		{/each}
	</ol>
</div>
