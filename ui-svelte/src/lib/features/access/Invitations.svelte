<!-- Invitations for nodes that an operator starts. The cluster stores none: these were made on this page. -->
<script lang="ts">
	import Plus from '@lucide/svelte/icons/plus';
	import Trash from '@lucide/svelte/icons/trash-2';
	import { createInvitation, revokeInvitation, type Invitation } from '$lib/api/access';
	import { ApiError } from '$lib/api/client';
	import { joinCommand } from '$lib/features/nodes/commands';
	import { dateTime } from '$lib/format/time';
	import { live } from '$lib/live/cluster.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Card from '$lib/ui/Card.svelte';
	import Copy from '$lib/ui/Copy.svelte';
	import IconButton from '$lib/ui/IconButton.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';

	let invitations = $state.raw<Invitation[]>([]);

	const failed = (title: string) => (failure: unknown) => {
		if (!(failure instanceof ApiError)) throw failure;
		toasts.add({ tone: 'crit', title, text: failure.message });
	};

	const create = () =>
		createInvitation().then(
			(made) => (invitations = [made, ...invitations]),
			failed('No invitation was created')
		);

	const revoke = (id: string) =>
		revokeInvitation(id).then(
			() => (invitations = invitations.filter((other) => other.id !== id)),
			failed('The invitation was not revoked')
		);
</script>

<Card title="Invitations">
	{#snippet actions()}<Button icon={Plus} onclick={create}>Invite a node</Button>{/snippet}
	<ul class="divide-y divide-line" aria-label="Invitations">
		{#each invitations as { id, token, expires } (id)}
			{@const command = joinCommand(live.nodes, `--join-token ${token}`)}
			<li class="flex items-start gap-2 py-1.5">
				<div class="min-w-0 flex-1">
					<code class="num text-xs break-all">{command}</code>
					<p class="mt-1 text-xs text-ink-3">
						Shown only once. Expires {dateTime(expires)}. ID <span class="num break-all">{id}</span>
					</p>
				</div>
				<Copy text={command} label="Copy command" />
				<IconButton icon={Trash} label="Revoke the invitation" onclick={() => revoke(id)} />
			</li>
		{:else}
			<li class="text-sm text-ink-3">
				An invitation is a single-use join token for a node that you start yourself. It is valid for
				an hour and does not disclose the cluster secret.
			</li>
		{/each}
	</ul>
</Card>
