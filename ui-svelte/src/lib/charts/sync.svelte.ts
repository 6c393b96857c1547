// The time range that all charts of a page share. Their crosshair is shared in plot.ts.
import { goto } from '$app/navigation';
import { resolve } from '$app/paths';
import { page } from '$app/state';
import type { Period } from '$lib/live/series.svelte';
import { prefs, type ChartRange } from '$lib/state/prefs.svelte';
import { rangeMs } from './scale';

/** The shortest period: ten samples. */
const PERIOD_MS_MIN = 10_000;

const hasPeriods = () => page.route.id === '/metrics';

class Sync {
	/** The absolute range in the URL. Only Metrics has one: the Overview shows the present. */
	readonly period: Period | null = $derived.by(() => {
		const time = (name: string) => /^\d{1,14}$/.exec(page.url.searchParams.get(name) ?? '')?.[0];
		const [from, to] = [Number(time('from')), Number(time('to'))];
		return hasPeriods() && from < to ? { from, to } : null;
	});

	/** The relative range. */
	get range(): ChartRange {
		return prefs.chartRange;
	}

	get shown(): ChartRange | Period {
		return this.period ?? this.range;
	}

	/** Shows a relative range, and writes it to the URL, so that a link shows the same charts. */
	follow(range: ChartRange): void {
		prefs.chartRange = range;
		this.#go({ range, from: null, to: null }, this.period === null);
	}

	/** Shows a period. The browser's Back button returns to the previous range. */
	zoom({ from, to }: Period): void {
		const missing = Math.max(0, PERIOD_MS_MIN - (to - from)) / 2;
		const [start, end] = [Math.max(0, Math.floor(from - missing)), Math.ceil(to + missing)];
		if (hasPeriods()) this.#go({ range: null, from: start, to: end }, false);
		else void goto(resolve(`/metrics?from=${start}&to=${end}`));
	}

	/** Returns the time span of a chart whose last second is `last`. */
	span(last: number): Period {
		return this.period ?? { from: last - rangeMs(this.range), to: last };
	}

	#go(params: Record<string, string | number | null>, replaceState: boolean): void {
		const url = new URL(location.href);
		for (const [name, value] of Object.entries(params)) {
			if (value === null) url.searchParams.delete(name);
			else url.searchParams.set(name, String(value));
		}
		void goto(url, { replaceState, keepFocus: true, noScroll: true });
	}
}

export const sync = new Sync();
