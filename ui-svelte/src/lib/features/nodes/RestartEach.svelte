<!-- Restarts the selected nodes one at a time. The page starts each restart; to restart all nodes, the launcher
     has an operation. -->
<script lang="ts">
	import { resolve } from '$app/paths';
	import { act, operation as findOperation } from '$lib/api/nodes';
	import ProgressMark from '$lib/features/operations/ProgressMark.svelte';
	import type { Operation, Progress } from '$lib/api/types';
	import { live } from '$lib/live/cluster.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import { onDestroy } from 'svelte';
	import { leaderLast, restartEach, type NodeRestart } from './restart-each';

	let { names, onclose }: { names: string[]; onclose: () => void } = $props();

	const MARK: Record<NodeRestart['state'], Progress> = {
		waiting: 'pending',
		running: 'running',
		done: 'done',
		failed: 'failed',
		skipped: 'cancelled'
	};
	/** How often to poll an operation while the stream is not live. */
	const POLL_EVERY_MS = 500;

	const leader = $derived(live.cluster?.leader ?? null);
	const waiting = $derived(
		leaderLast(names, leader).map((name): NodeRestart => ({
			name,
			state: 'waiting',
			operation: null,
			error: null
		}))
	);

	let open = $state(true);
	let started = $state.raw<readonly NodeRestart[] | null>(null);
	let finished = $state(false);
	let stopped = $state(false);

	const restarts = $derived(started ?? waiting);

	onDestroy(() => (stopped = true));

	async function ended(id: number): Promise<Operation> {
		for (;;) {
			const known = live.operations.find((operation) => operation.id === id);
			const now = live.connection === 'live' && known ? known : await findOperation(id);
			if (now.state !== 'running') return now;
			await new Promise((resolve) => setTimeout(resolve, POLL_EVERY_MS));
		}
	}

	async function go() {
		started = waiting;
		await restartEach(
			waiting.map((restart) => restart.name),
			{
				start: (name) => act(name, 'restart'),
				ended,
				changed: (now) => (started = now),
				shouldContinue: () => !stopped
			}
		);
		finished = true;
	}
</script>

<Dialog
	bind:open
	title="Restart {names.length === 1 ? names[0] : `${names.length} nodes, one at a time`}"
	description="Each node is restarted once the previous one is ready again. A restart that would lose the quorum is rejected. Closing this dialog skips the remaining nodes."
	{onclose}
>
	<ol class="space-y-2" aria-label="Nodes to restart">
		{#each restarts as restart (restart.name)}
			<li class="flex items-start gap-3">
				<span class="pt-0.5"><ProgressMark state={MARK[restart.state]} /></span>
				<span class="min-w-0 flex-1">
					<span class="num font-medium">{restart.name}</span>
					{#if restart.name === leader}<span class="text-xs text-ink-3">leader, restarted last</span
						>{/if}
					{#if restart.state === 'skipped'}<span class="text-xs text-ink-3">skipped</span>{/if}
					{#if restart.error}<span class="block text-xs text-crit">{restart.error}</span>{/if}
				</span>
				{#if restart.operation !== null}
					<a
						class="num text-xs text-accent hover:underline"
						href={resolve(`/operations/${restart.operation}`)}>Operation {restart.operation}</a
					>
				{/if}
			</li>
		{/each}
	</ol>
	{#snippet footer()}
		{#if !started}
			<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
			<Button variant="primary" onclick={() => void go()}>Restart</Button>
		{:else if finished}
			<Button variant="primary" onclick={() => (open = false)}>Close</Button>
		{:else}
			<Button
				disabledReason={stopped ? 'Stopping after the current node' : null}
				onclick={() => (stopped = true)}>Stop after this node</Button
			>
		{/if}
	{/snippet}
</Dialog>
