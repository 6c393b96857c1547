<script lang="ts">
	import Crown from '@lucide/svelte/icons/crown';
	import GraduationCap from '@lucide/svelte/icons/graduation-cap';
	import Users from '@lucide/svelte/icons/users';
	import Vote from '@lucide/svelte/icons/vote';
	import Pill from './Pill.svelte';

	type Props = {
		/** As the node reports it: `leader`, `follower`, `candidate`, `learner`. */
		role: string | null;
		/** As the cluster reports it: `voter`, `standby`, `learner`, `none`. */
		membership: string | null;
		/** Whether it considers itself the leader but has no quorum. */
		alone: boolean;
	};

	let { role, membership, alone }: Props = $props();
</script>

{#if role === 'leader' && alone}
	<Pill tone="warn" icon={Crown}>Leader, no quorum</Pill>
{:else if role === 'leader'}
	<Pill tone="accent" icon={Crown} solid>Leader</Pill>
{:else if role === 'candidate'}
	<Pill tone="warn" icon={Vote}>Candidate</Pill>
{:else if membership === 'standby'}
	<Pill tone="learn" icon={Users}>Standby</Pill>
{:else if membership === 'learner' || (role === 'learner' && membership === null)}
	<Pill tone="learn" icon={GraduationCap}>Learner</Pill>
{:else if membership === 'none'}
	<!-- Such a node reports itself as a learner. -->
	<Pill tone="muted">Not a member</Pill>
{:else if role === 'follower'}
	<Pill tone="peer" icon={Users}>Follower</Pill>
{:else if membership === 'voter'}
	<Pill tone="muted" icon={Users}>Voter</Pill>
{:else}
	<span class="text-xs text-ink-3">unknown</span>
{/if}
