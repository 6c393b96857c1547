<script lang="ts">
	// The lease of a key, with a warning if the key belongs to a lock.
	import Timer from '@lucide/svelte/icons/timer';
	import { getLease } from '$lib/api/leases';
	import { age } from '$lib/format/duration';
	import type { Bytes } from '$lib/keys/range';
	import { keyLabel } from '$lib/keys/shorten';
	import { clock } from '$lib/live/clock.svelte';
	import Banner from '$lib/ui/Banner.svelte';

	/** `past`: whether this is an earlier version of the key, whose lease may have ended. */
	let {
		queue,
		lease,
		past = false
	}: { queue: Bytes | undefined; lease: string; past?: boolean } = $props();

	const POLL_EVERY_MS = 3_000;

	/** When it ends unless it is renewed; null: unknown. */
	let ends = $state<number | null>(null);

	$effect(() => {
		const [id, request] = [lease, new AbortController()];
		let timer: ReturnType<typeof setTimeout> | undefined;
		const poll = async () => {
			// The lease may have ended, or have other keys that the user may not read.
			const found = await getLease(id, request.signal).catch(() => null);
			if (request.signal.aborted) return;
			ends = found && clock.now + found.remaining * 1_000;
			if (found) timer = setTimeout(() => void poll(), POLL_EVERY_MS);
		};
		if (!past) void poll();
		return () => {
			clearTimeout(timer);
			request.abort();
		};
	});
</script>

<p class="mt-2 flex flex-wrap items-center gap-x-1.5 text-xs text-ink-2" data-testid="lease">
	<Timer class="size-3.5 text-ink-3" aria-hidden="true" />Lease <span class="num">{lease}</span>
	{#if ends !== null}<span>expires in <span class="num">{age(ends - clock.now)}</span></span>{/if}
</p>
{#if queue && !past}
	<div class="mt-2">
		<Banner tone="warn" inline title="Part of a lock or an election">
			A client holds or is waiting for <span class="num break-all">{keyLabel(queue)}</span>.
			Deleting this key removes the client from the queue. If the client holds the lock, the next
			waiter acquires it while the client may still be working.
		</Banner>
	</div>
{/if}
