/** The colors of chart elements, named after their design tokens. */
export type ChartTone = 'accent' | 'series-2' | 'warn' | 'crit' | 'peer' | 'learn' | 'ok' | 'muted';

export const toneVar = (tone: ChartTone) => `var(--${tone === 'muted' ? 'text-3' : tone})`;

/** Text on a tinted background of the same color. */
export const SOFT: Record<ChartTone, string> = {
	accent: 'bg-accent-soft text-accent',
	'series-2': 'bg-inset text-ink-2',
	warn: 'bg-warn-soft text-warn',
	crit: 'bg-crit-soft text-crit',
	peer: 'bg-inset text-ink-2',
	learn: 'bg-learn-soft text-learn',
	ok: 'bg-ok-soft text-ok',
	muted: 'bg-inset text-ink-2'
};

/**
 * Returns a function that resolves a tone to a color for a canvas. The browser resolves `color-mix` over the
 * token, so the result is right in both themes, whatever notation the build uses for the token.
 */
export function resolver(host: HTMLElement): (tone: ChartTone, percent?: number) => string {
	const style = getComputedStyle(host);
	return (tone, percent = 100) => {
		host.style.color = `color-mix(in oklab, ${toneVar(tone)} ${String(percent)}%, transparent)`;
		const color = style.color;
		host.style.color = '';
		return color;
	};
}
