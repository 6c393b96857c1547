<script lang="ts">
	import { sparkPaths } from './spark';
	import { toneVar, type ChartTone } from './tones';

	interface Props {
		values: Float64Array;
		tone: ChartTone;
	}
	let { values, tone }: Props = $props();

	const WIDTH = 200;
	const HEIGHT = 34;
	const id = $props.id();
	const paths = $derived(sparkPaths(values, WIDTH, HEIGHT));
	const color = $derived(toneVar(tone));
</script>

<!-- Decorative: the figure above it has the value. -->
<svg
	viewBox="0 0 {WIDTH} {HEIGHT}"
	preserveAspectRatio="none"
	class="block h-8 w-full"
	aria-hidden="true"
>
	<defs>
		<linearGradient id="{id}-fill" x1="0" y1="0" x2="0" y2="1">
			<stop offset="0" stop-color={color} stop-opacity=".22" />
			<stop offset="1" stop-color={color} stop-opacity="0" />
		</linearGradient>
	</defs>
	<path d={paths.area} fill="url(#{id}-fill)" />
	<path
		d={paths.line}
		fill="none"
		stroke={color}
		stroke-width="1.5"
		stroke-linejoin="round"
		stroke-linecap="round"
		vector-effect="non-scaling-stroke"
	/>
</svg>
