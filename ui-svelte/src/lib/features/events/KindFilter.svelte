<script lang="ts">
	// Selects the kinds of events to show, by group or one by one. None selected shows all.
	import ChevronDown from '@lucide/svelte/icons/chevron-down';
	import Button from '$lib/ui/Button.svelte';
	import Checkbox from '$lib/ui/Checkbox.svelte';
	import { placeBeside } from '$lib/ui/place';
	import { kindIcon, kindsByGroup, kindLabel } from './kinds';

	let { kinds, onchange }: { kinds: readonly string[]; onchange: (kinds: string[]) => void } =
		$props();

	const id = $props.id();
	let panel: HTMLDivElement;
	let open = $state(false);

	const label = $derived(
		kinds.length === 0
			? 'All kinds'
			: kinds.length === 1
				? kindLabel(kinds[0] ?? '')
				: `${kinds.length} kinds`
	);
	// The URL may contain a kind that this page does not know.
	const known = kindsByGroup.flatMap((group) => group.kinds);
	const groups = $derived([
		...kindsByGroup.map(({ group, kinds }) => ({ name: group as string, kinds })),
		...[{ name: 'Other', kinds: kinds.filter((kind) => !known.includes(kind)) }].filter(
			(other) => other.kinds.length > 0
		)
	]);

	function set(changed: readonly string[], on: boolean) {
		const others = kinds.filter((kind) => !changed.includes(kind));
		onchange(on ? [...others, ...changed] : others);
	}
</script>

<div class="min-w-0" {id}>
	<Button
		class="w-full justify-between"
		aria-haspopup="dialog"
		aria-expanded={open}
		onclick={() => {
			panel.togglePopover();
		}}
	>
		<span class="truncate">{label}</span>
		<ChevronDown class="size-4 shrink-0 text-ink-3" aria-hidden="true" />
	</Button>
</div>
<div
	bind:this={panel}
	popover="auto"
	role="dialog"
	aria-label="Kinds of events"
	class="fixed inset-auto m-0 max-h-[min(32rem,70dvh)] w-80 max-w-[calc(100vw-1rem)] overflow-y-auto rounded-ctl border border-line-strong bg-surface p-3 text-sm text-ink shadow-overlay"
	ontoggle={(event) => {
		open = event.newState === 'open';
		const anchor = document.getElementById(id);
		if (open && anchor) placeBeside(panel, anchor, 'start');
	}}
>
	{#if open}
		<div class="mb-2 flex items-center justify-between gap-2">
			<span class="text-xs text-ink-3">Clear the selection to show all kinds.</span>
			<Button
				size="sm"
				variant="ghost"
				disabledReason={kinds.length === 0 ? 'All kinds are shown' : null}
				onclick={() => onchange([])}>Clear</Button
			>
		</div>
		{#each groups as group (group.name)}
			{@const checkedCount = group.kinds.filter((kind) => kinds.includes(kind)).length}
			<fieldset class="border-t border-line py-2">
				<legend class="sr-only">{group.name}</legend>
				<div class="font-medium">
					<Checkbox
						label={group.name}
						checked={checkedCount === group.kinds.length}
						indeterminate={checkedCount > 0 && checkedCount < group.kinds.length}
						onchange={(event) => set(group.kinds, event.currentTarget.checked)}
					/>
				</div>
				<ul class="mt-1 space-y-1 pl-6">
					{#each group.kinds as kind (kind)}
						{@const Icon = kindIcon(kind)}
						<li class="flex items-center justify-between gap-2">
							<Checkbox
								label={kindLabel(kind)}
								checked={kinds.includes(kind)}
								onchange={(event) => set([kind], event.currentTarget.checked)}
							/>
							<Icon class="size-3.5 shrink-0 text-ink-3" aria-hidden="true" />
						</li>
					{/each}
				</ul>
			</fieldset>
		{/each}
	{/if}
</div>
