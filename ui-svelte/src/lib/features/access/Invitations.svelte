<!-- The open invitations for nodes that an operator starts, and the nodes that are joining. -->
<script lang="ts">
	import Plus from '@lucide/svelte/icons/plus';
	import Trash from '@lucide/svelte/icons/trash-2';
	import {
		createInvitation,
		listInvitations,
		revokeAdmission,
		revokeInvitation,
		type Invitation
	} from '$lib/api/access';
	import { problemText } from '$lib/api/problem';
	import { joinCommand } from '$lib/features/nodes/commands';
	import { dateTime } from '$lib/format/time';
	import { live } from '$lib/live/cluster.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Card from '$lib/ui/Card.svelte';
	import Copy from '$lib/ui/Copy.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import IconButton from '$lib/ui/IconButton.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';

	/** Newest first. */
	let invitations = $state.raw<Invitation[]>([]);
	/** The IDs of the nodes that have used an invitation, but are not members yet. */
	let joining = $state.raw<number[]>([]);
	let error = $state.raw<unknown>(null);
	/** The tokens of the invitations that were created on this page, by ID. The server lists none. */
	const tokens = $state<Record<string, string>>({});

	$effect(() => void load());

	async function load() {
		try {
			const listed = await listInvitations();
			invitations = listed.invitations.sort((a, b) => b.expires - a.expires);
			joining = listed.joining;
			error = null;
		} catch (reason) {
			error = reason;
		}
	}

	async function create() {
		try {
			const { id, token, expires } = await createInvitation();
			tokens[id] = token;
			// The token is shown even if the list cannot be loaded.
			invitations = [{ id, host: null, expires }, ...invitations.filter((one) => one.id !== id)];
		} catch (reason) {
			toasts.add({ tone: 'crit', ...problemText(reason, 'The invitation could not be created') });
		}
		await load();
	}

	async function revoke(revoking: Promise<unknown>) {
		try {
			await revoking;
		} catch (reason) {
			toasts.add({ tone: 'crit', ...problemText(reason, 'The invitation was not revoked') });
		}
		await load();
	}
</script>

<Card title="Invitations">
	{#snippet actions()}<Button icon={Plus} onclick={create}>Invite a node</Button>{/snippet}
	{#if error !== null}
		<div class="mb-2">
			<ErrorBanner {error} tone="warn" what="The invitations could not be loaded" />
		</div>
	{/if}
	<ul class="divide-y divide-line" aria-label="Invitations">
		{#each invitations as { id, host, expires } (id)}
			{@const token = tokens[id]}
			{@const command = token && `AXON_JOIN_TOKEN=${token} ${joinCommand(live.nodes)}`}
			<li class="flex items-start gap-2 py-1.5 text-xs">
				<div class="min-w-0 flex-1 space-y-1">
					<p class="num font-medium break-all">{id}</p>
					{#if command}<code class="block num break-all">{command}</code>{/if}
					<p class="text-ink-3">
						{#if command}The command is shown only once.{/if}
						{#if host !== null}For <span class="num break-all">{host}</span>.{/if}
						Expires {dateTime(expires)}.
					</p>
				</div>
				{#if command}<Copy text={command} label="Copy command" />{/if}
				<IconButton
					icon={Trash}
					label="Revoke the invitation"
					onclick={() => revoke(revokeInvitation(id))}
				/>
			</li>
		{:else}
			<li class="text-sm text-ink-3">
				An invitation is a single-use join token for a node that you start yourself. It is valid for
				an hour and does not disclose the cluster secret.
			</li>
		{/each}
		{#each joining as id (id)}
			<li class="flex items-start gap-2 py-1.5 text-xs">
				<p class="min-w-0 flex-1">
					The node with ID <span class="num">{id}</span> has used an invitation, but has not joined yet.
				</p>
				<IconButton
					icon={Trash}
					label="Revoke the admission"
					onclick={() => revoke(revokeAdmission(id))}
				/>
			</li>
		{/each}
	</ul>
</Card>
