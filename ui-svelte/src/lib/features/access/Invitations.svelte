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
	import { joinCommand } from '$lib/features/nodes/commands';
	import { dateTime } from '$lib/format/time';
	import { live } from '$lib/live/cluster.svelte';
	import { Action } from '$lib/state/action.svelte';
	import { Resource } from '$lib/state/resource.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Card from '$lib/ui/Card.svelte';
	import Copy from '$lib/ui/Copy.svelte';
	import IconButton from '$lib/ui/IconButton.svelte';
	import Loaded from '$lib/ui/Loaded.svelte';

	const POLL_EVERY_MS = 5_000;

	const listed = new Resource(listInvitations, { everyMs: POLL_EVERY_MS }).follow();
	const inviting = new Action();
	const revoking = new Action();

	/** The tokens of the invitations that were created on this page, by ID. The server lists none. */
	const tokens = $state<Record<string, string>>({});

	const newestFirst = (all: readonly Invitation[]) => all.toSorted((a, b) => b.expires - a.expires);

	async function create() {
		await inviting.run({ subject: 'The invitation', verb: 'created' }, async () => {
			const { id, token } = await createInvitation();
			tokens[id] = token;
			await listed.reload();
		});
		if (inviting.failure !== null) await listed.reload();
	}

	async function revoke(subject: string, send: () => Promise<unknown>) {
		await revoking.run({ subject, verb: 'revoked' }, send);
		await listed.reload();
	}
</script>

<Card title="Invitations">
	{#snippet actions()}<Button icon={Plus} busy={inviting.busy} onclick={create}
			>Invite a node</Button
		>{/snippet}
	<Loaded resource={listed} what="The invitations">
		{#snippet children({ invitations, joining })}
			<ul class="divide-y divide-line" aria-label="Invitations">
				{#each newestFirst(invitations) as { id, host, expires } (id)}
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
							disabledReason={revoking.busy ? 'Please wait' : null}
							onclick={() => revoke(`The invitation ${id}`, () => revokeInvitation(id))}
						/>
					</li>
				{:else}
					<li class="text-sm text-ink-3">
						An invitation is a single-use join token for a node that you start yourself. It is valid
						for an hour and does not disclose the cluster secret.
					</li>
				{/each}
				{#each joining as id (id)}
					<li class="flex items-start gap-2 py-1.5 text-xs">
						<p class="min-w-0 flex-1">
							The node with ID <span class="num">{id}</span> has used an invitation, but has not joined
							yet.
						</p>
						<IconButton
							icon={Trash}
							label="Revoke the admission"
							disabledReason={revoking.busy ? 'Please wait' : null}
							onclick={() => revoke(`The admission of node ${id}`, () => revokeAdmission(id))}
						/>
					</li>
				{/each}
			</ul>
		{/snippet}
	</Loaded>
</Card>
