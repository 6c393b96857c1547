<script lang="ts">
	import type { Snippet } from 'svelte';
	import type { HTMLInputAttributes } from 'svelte/elements';

	type Props = Omit<HTMLInputAttributes, 'type' | 'checked' | 'children' | 'class'> & {
		checked?: boolean | undefined;
		indeterminate?: boolean | undefined;
		label: string;
		/** Whether the label is only for screen readers, as in a table. */
		quiet?: boolean | undefined;
		children?: Snippet | undefined;
	};

	let {
		checked = $bindable(false),
		indeterminate = $bindable(false),
		label,
		quiet = false,
		children,
		...rest
	}: Props = $props();
</script>

<label class={`inline-flex touch items-start gap-2 text-sm ${quiet ? 'p-1' : ''}`}>
	<input {...rest} type="checkbox" bind:checked bind:indeterminate class="mt-0.5 tick" />
	<span class={quiet ? 'sr-only' : 'wrap-anywhere'}>{label}{@render children?.()}</span>
</label>
