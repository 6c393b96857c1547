import type { ChartTone } from './tones';

export interface LineSeries {
	label: string;
	tone: ChartTone;
	/** One value per second, aligned with `t`; NaN where unknown. */
	values: Float64Array;
	dash?: boolean;
}
