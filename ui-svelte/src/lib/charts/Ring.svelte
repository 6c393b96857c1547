<script lang="ts">
	import type { Cluster, Node } from '$lib/api/types';
	import { CENTER, INNER, OUTER, ringLayout, ringText, SIZE, type Look, type Placed } from './ring';

	interface Props {
		cluster: Cluster;
		nodes: readonly Node[];
		/** The text below "No leader". */
		without?: string;
	}
	let { cluster, nodes, without = '' }: Props = $props();

	const shown = $derived(ringLayout(cluster, nodes));
	const lost = $derived(cluster.health === 'no_quorum');

	const STROKE: Record<Look, string> = {
		leader: 'var(--accent)',
		voter: 'var(--peer)',
		learner: 'var(--learn)',
		candidate: 'var(--warn)',
		alone: 'var(--warn)',
		down: 'var(--crit)',
		stopped: 'var(--text-3)',
		unknown: 'var(--line-strong)'
	};
	const INK: Record<Look, string> = {
		leader: 'var(--accent-ink)',
		voter: 'var(--text)',
		learner: 'var(--learn)',
		candidate: 'var(--warn)',
		alone: 'var(--warn)',
		down: 'var(--crit)',
		stopped: 'var(--text-3)',
		unknown: 'var(--text-3)'
	};
	const DASHED: ReadonlySet<Look> = new Set<Look>(['down', 'stopped', 'unknown']);
	/** The sign at the edge of the circle, for each look that has one. */
	const SIGN: Partial<Record<Look, string>> = {
		down: 'M-3-3 3 3M3-3-3 3',
		stopped: 'M-2.6-2.6H2.6V2.6H-2.6Z',
		candidate: 'M0-3.4V1M0 3.2V3.4',
		alone: 'M0-3.4V1M0 3.2V3.4',
		learner: 'M-3.6-.6 0-2.4 3.6-.6 0 1.2ZM-2 .4V2.2Q0 3.6 2 2.2V.4'
	};

	const responds = ({ look }: Placed) => !DASHED.has(look);
	/**
	 * The end of the line from the leader: at the edge of the other circle, so that it does not cross the
	 * name.
	 */
	const spoke = ({ x, y, r }: Placed) => {
		const length = Math.hypot(x - CENTER, y - CENTER);
		const share = (length - r) / length;
		return { x2: CENTER + (x - CENTER) * share, y2: CENTER + (y - CENTER) * share };
	};
	const fontSize = ({ label, r }: Placed) => Math.min(13, (2 * r - 6) / (label.length * 0.6));
</script>

{#snippet member(placed: Placed)}
	{@const { x, y, r, look } = placed}
	{@const sign = SIGN[look]}
	<g class="member" data-node={placed.name} data-look={look}>
		<title>{placed.text}</title>
		{#if look === 'candidate'}
			<circle
				class="candidate"
				cx={x}
				cy={y}
				r={r + 6}
				fill="none"
				stroke="var(--warn)"
				stroke-width="2"
			/>
		{/if}
		<circle
			cx={x}
			cy={y}
			{r}
			fill="var(--surface)"
			stroke={STROKE[look]}
			stroke-width={responds(placed) ? 2 : 1.5}
			stroke-dasharray={responds(placed) ? undefined : '3 3'}
		/>
		<text class="num" {x} y={y + 4.2} font-size={fontSize(placed)} fill={INK[look]}
			>{placed.label}</text
		>
		{#if sign}
			<g transform="translate({x + r * 0.72} {y - r * 0.72})">
				<circle r="6.5" fill="var(--surface)" stroke={STROKE[look]} stroke-width="1.2" />
				<path
					d={sign}
					fill="none"
					stroke={INK[look]}
					stroke-width="1.4"
					stroke-linecap="round"
					stroke-linejoin="round"
				/>
			</g>
		{/if}
	</g>
{/snippet}

<svg
	viewBox="0 0 {SIZE} {SIZE}"
	class="mx-auto block w-full max-w-[320px] max-sm:max-w-[252px]"
	role="img"
	aria-label={ringText(shown)}
>
	<circle class="orbit" cx={CENTER} cy={CENTER} r={INNER} />
	<circle class="orbit" cx={CENTER} cy={CENTER} r={OUTER} stroke-dasharray="2 5" />
	{#if shown.leader}
		{#each shown.voters as voter, at (at)}
			{@const up = responds(voter)}
			{@const { x2, y2 } = spoke(voter)}
			<line
				x1={CENTER}
				y1={CENTER}
				{x2}
				{y2}
				stroke={up ? 'var(--accent)' : STROKE[voter.look]}
				stroke-opacity={up ? 0.42 : 0.55}
				stroke-width={up ? 1.75 : 1.25}
				stroke-dasharray={up ? undefined : '3 5'}
			/>
			{#if up}
				<circle
					class="heartbeat"
					r="2.6"
					fill="var(--accent)"
					cx={CENTER}
					cy={CENTER}
					style:--dx="{x2 - CENTER}px"
					style:--dy="{y2 - CENTER}px"
				/>
			{/if}
		{/each}
		{#each shown.learners as learner, at (at)}
			{@const { x2, y2 } = spoke(learner)}
			<line
				x1={CENTER}
				y1={CENTER}
				{x2}
				{y2}
				stroke={responds(learner) ? 'var(--learn)' : STROKE[learner.look]}
				stroke-opacity=".55"
				stroke-width="1.5"
				stroke-dasharray="1 4"
				stroke-linecap="round"
			/>
		{/each}
	{/if}
	<!-- While a node is replaced, two members have its name. -->
	{#each [...shown.voters, ...shown.learners] as placed, at (at)}
		{@render member(placed)}
	{/each}
	{#if shown.leader}
		{@const { x, y, r } = shown.leader}
		<g class="member" data-node={shown.leader.name} data-look="leader">
			<title>{shown.leader.text}</title>
			<circle cx={x} cy={y} r={r + 13} fill="var(--accent)" fill-opacity=".1" />
			<circle cx={x} cy={y} {r} fill="var(--accent)" stroke="transparent" />
			<path
				class="crown"
				transform="translate({x - 8},{y - 22}) scale(.667)"
				d="M11.562 3.266a.5.5 0 0 1 .876 0L15.39 8.87a1 1 0 0 0 1.516.294L21.183 5.5a.5.5 0 0 1 .798.519l-2.834 10.246a1 1 0 0 1-.956.734H5.81a1 1 0 0 1-.957-.734L2.02 6.02a.5.5 0 0 1 .798-.519l4.276 3.664a1 1 0 0 0 1.516-.294z"
			/>
			<text
				class="num"
				{x}
				y={y + 14}
				font-size={Math.min(17, (2 * r - 10) / (shown.leader.label.length * 0.6))}
				font-weight="650"
				fill="var(--accent-ink)">{shown.leader.label}</text
			>
		</g>
	{:else}
		{@const tone = lost ? 'crit' : 'warn'}
		<circle
			cx={CENTER}
			cy={CENTER}
			r="38"
			fill="var(--{tone}-soft)"
			stroke="var(--{tone})"
			stroke-width="1.5"
			stroke-dasharray="4 4"
		/>
		<text x={CENTER} y={CENTER - 1} class="no-leader" fill="var(--{tone})">No leader</text>
		<text
			class="num"
			x={CENTER}
			y={CENTER + 15}
			font-size="10.5"
			font-weight="500"
			fill="var(--text-2)">{without}</text
		>
	{/if}
</svg>

<style>
	text {
		text-anchor: middle;
		font-weight: 600;
	}
	text.no-leader {
		font-size: 13px;
	}
	.orbit {
		fill: none;
		stroke: var(--line-strong);
		stroke-width: 1;
	}
	.crown {
		fill: none;
		stroke: var(--accent-ink);
		stroke-width: 2.2;
		stroke-linecap: round;
		stroke-linejoin: round;
	}
	.heartbeat {
		transform: translate(calc(var(--dx) * 0.7), calc(var(--dy) * 0.7));
	}
	.candidate {
		stroke-opacity: 0.45;
	}
	@media (prefers-reduced-motion: no-preference) {
		.heartbeat {
			animation: beat 1.6s ease-in-out infinite;
		}
		.candidate {
			animation: pulse 1.2s ease-in-out infinite;
		}
	}
	@keyframes beat {
		from {
			transform: translate(calc(var(--dx) * 0.36), calc(var(--dy) * 0.36));
			opacity: 0;
		}
		25%,
		75% {
			opacity: 1;
		}
		to {
			transform: translate(var(--dx), var(--dy));
			opacity: 0;
		}
	}
	@keyframes pulse {
		50% {
			stroke-opacity: 0.15;
		}
	}
</style>
