// Draws the lines of a chart on a canvas. Axes, grid, marks and legend are elements around it that the
// stylesheet colors, so only the lines depend on the theme here.
import uPlot from 'uplot';
import 'uplot/dist/uPlot.min.css';
import { resolver, type ChartTone } from './tones';

export interface PlotLine {
	tone: ChartTone;
	dash: boolean;
	/** How the area below it is tinted. A band reaches down to the previous line. */
	area: 'none' | 'gradient' | 'band';
}

export interface PlotData {
	t: Float64Array;
	columns: readonly Float64Array[];
	from: number;
	to: number;
	top: number;
}

/** Charts with this key share their crosshair. */
const SYNC = 'axon';

/** Padding above and below, so that the highest and the lowest line are not clipped. */
export const PLOT_PAD = 2;

/** The opacity of a band. */
const BAND_PERCENT = 35;

/** The library draws a gap only for `null`. */
const withGaps = (column: Float64Array) =>
	Array.from(column, (value) => (Number.isNaN(value) ? null : value));

/** Returns the known values between unknown ones. They need a point, since no line connects them. */
function isolated(plot: uPlot, series: number): number[] {
	const values = plot.data[series] ?? [];
	const found: number[] = [];
	for (let i = 0; i < values.length; i++) {
		if (values[i] != null && values[i - 1] == null && values[i + 1] == null) found.push(i);
	}
	return found;
}

export class Plot {
	readonly #plot: uPlot;
	readonly #theme: MutationObserver;
	#data: PlotData;

	constructor(
		host: HTMLElement,
		lines: readonly PlotLine[],
		data: PlotData,
		oncursor: (index: number | null) => void,
		onselect: (period: { from: number; to: number }) => void
	) {
		this.#data = data;
		const color = resolver(host);
		const fade = (tone: ChartTone) => (plot: uPlot) => {
			const { top, height } = plot.bbox;
			const gradient = plot.ctx.createLinearGradient(0, top, 0, top + height);
			gradient.addColorStop(0, color(tone, 16));
			// At 0 % the color would be transparent black, which turns the gradient gray.
			gradient.addColorStop(1, color(tone, 1));
			return gradient;
		};
		const select = (plot: uPlot) => {
			const { left, width } = plot.select;
			if (width === 0) return;
			plot.setSelect({ left: 0, top: 0, width: 0, height: 0 }, false);
			onselect({ from: plot.posToVal(left, 'x'), to: plot.posToVal(left + width, 'x') });
		};
		this.#plot = new uPlot(
			{
				width: host.clientWidth,
				height: host.clientHeight,
				padding: [PLOT_PAD, 0, PLOT_PAD, 0],
				legend: { show: false },
				axes: [{ show: false }, { show: false }],
				scales: {
					x: { time: false, range: () => [this.#data.from, this.#data.to] },
					y: { range: () => [0, this.#data.top] }
				},
				cursor: {
					y: false,
					drag: { x: true, y: false, setScale: false, dist: 8 },
					sync: {
						key: SYNC,
						scales: ['x', null],
						filters: { pub: (type) => type === 'mousemove' }
					},
					points: { size: 6 }
				},
				series: [
					{},
					...lines.map(({ tone, dash, area }) => ({
						stroke: () => color(tone),
						width: 1.6,
						...(dash ? { dash: [4, 3] } : {}),
						...(area === 'gradient' ? { fill: fade(tone) } : {}),
						...(area === 'band' ? { fill: () => color(tone, BAND_PERCENT) } : {}),
						points: { show: false, size: 4, fill: () => color(tone), filter: isolated }
					}))
				],
				// The library numbers the lines from 1. The first band reaches down to zero.
				bands: lines.flatMap(({ area }, i) =>
					area === 'band' && i > 0 ? [{ series: [i + 1, i] as [number, number] }] : []
				),
				hooks: { setCursor: [(plot) => oncursor(plot.cursor.idx ?? null)], setSelect: [select] }
			},
			this.#aligned(),
			host
		);
		this.#theme = new MutationObserver(() => this.#plot.redraw(false));
		this.#theme.observe(document.documentElement, { attributeFilter: ['class'] });
	}

	#aligned(): uPlot.AlignedData {
		return [Array.from(this.#data.t), ...this.#data.columns.map(withGaps)];
	}

	update(data: PlotData) {
		this.#data = data;
		this.#plot.setData(this.#aligned());
	}

	resize(width: number, height: number) {
		if (width !== this.#plot.width || height !== this.#plot.height) {
			this.#plot.setSize({ width, height });
		}
	}

	destroy() {
		this.#theme.disconnect();
		this.#plot.destroy();
	}
}
