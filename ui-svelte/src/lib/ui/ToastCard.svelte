<script lang="ts">
	import CircleCheck from '@lucide/svelte/icons/circle-check';
	import Info from '@lucide/svelte/icons/info';
	import OctagonX from '@lucide/svelte/icons/octagon-x';
	import TriangleAlert from '@lucide/svelte/icons/triangle-alert';
	import X from '@lucide/svelte/icons/x';
	import Button from './Button.svelte';
	import IconButton from './IconButton.svelte';
	import { toasts, type ShownToast } from './toasts.svelte';

	let { toast }: { toast: ShownToast } = $props();

	const MARK = { ok: CircleCheck, info: Info, warn: TriangleAlert, crit: OctagonX };
	const COLOR = { ok: 'text-ok', info: 'text-accent', warn: 'text-warn', crit: 'text-crit' };
	const Glyph = $derived(MARK[toast.tone]);

	let held = $state(false);

	// The timeout restarts when the pointer or the focus leaves (WCAG 2.2.1).
	$effect(() => {
		const ms = toasts.timeout(toast);
		if (held || ms === null) return;
		const timer = setTimeout(() => toasts.remove(toast.id), ms);
		return () => clearTimeout(timer);
	});
</script>

<li
	role={toast.tone === 'crit' ? 'alert' : 'status'}
	class="pointer-events-auto relative flex w-full items-start gap-2 rounded-card border border-line-strong bg-surface p-3 text-sm shadow-overlay motion-safe:animate-rise"
	onpointerenter={() => (held = true)}
	onpointerleave={() => (held = false)}
	onfocusin={() => (held = true)}
	onfocusout={() => (held = false)}
>
	<Glyph class={`mt-0.5 size-4 shrink-0 ${COLOR[toast.tone]}`} aria-hidden="true" />
	<div class="min-w-0 flex-1">
		<p class="pr-6 font-medium break-words">{toast.title}</p>
		{#if toast.text}<p class="mt-0.5 break-words text-ink-2">{toast.text}</p>{/if}
		{#if toast.href || toast.action}
			<div class="mt-2 flex flex-wrap gap-2">
				{#if toast.href}
					<Button size="sm" href={toast.href}>Show</Button>
				{/if}
				{#if toast.action}
					{@const action = toast.action}
					<Button
						size="sm"
						onclick={() => {
							toasts.remove(toast.id);
							action.run();
						}}>{action.label}</Button
					>
				{/if}
			</div>
		{/if}
	</div>
	<span class="absolute top-2 right-2"
		><IconButton
			icon={X}
			label="Dismiss"
			hint={false}
			onclick={() => toasts.remove(toast.id)}
		/></span
	>
</li>
