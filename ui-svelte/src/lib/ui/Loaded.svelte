<script lang="ts" generics="T">
	// Shows loaded data, and says so if it is stale or cut off, or could not be loaded.
	import type { Snippet } from 'svelte';
	import { problemText } from '$lib/api/problem';
	import { clockTime } from '$lib/format/time';
	import type { Resource } from '$lib/state/resource.svelte';
	import Banner from './Banner.svelte';
	import Button from './Button.svelte';
	import Skeleton from './Skeleton.svelte';

	type Props = {
		resource: Resource<T>;
		/** What is loaded: `The quotas`. */
		what: string;
		/** Says what the value leaves out; null: nothing. */
		cutOff?: ((value: T) => string | null) | undefined;
		/** The margins of the notices, in a card without padding. */
		class?: string;
		children?: Snippet<[T]>;
	};

	let { resource, what, cutOff, class: margins = 'mb-3', children }: Props = $props();

	const { value, state } = $derived(resource);
	const omitted = $derived(value === null ? null : (cutOff?.(value) ?? null));
</script>

{#if state === 'failed' || state === 'stale'}
	{@const failed = state === 'failed' ? 'could not be loaded' : 'may be out of date'}
	{@const { title, text } = problemText(resource.error, `${what} ${failed}`)}
	<div class={margins}>
		<Banner tone="warn" role="alert" inline {title}>
			{text}
			{#if resource.loadedAt !== null}Last loaded at {clockTime(resource.loadedAt)}.{/if}
			{#snippet actions()}<Button size="sm" onclick={resource.reload}>Try again</Button>{/snippet}
		</Banner>
	</div>
{/if}
{#if omitted !== null}<p class="text-xs text-warn {margins}" role="status">{omitted}</p>{/if}
{#if value !== null && state !== 'failed'}
	{@render children?.(value)}
{:else if state === 'loading'}
	<div class={margins} aria-busy="true"><Skeleton class="h-5 w-full" /></div>
{/if}
