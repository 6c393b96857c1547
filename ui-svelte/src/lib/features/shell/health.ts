import type { Cluster } from '$lib/api/types';

export interface HealthMark {
	/** The state in a word or two. */
	word: string;
	level: 'ok' | 'warn' | 'crit' | 'unknown';
	/** The class of a colored dot. */
	dot: string;
}

const DOT = { ok: 'bg-ok', warn: 'bg-warn', crit: 'bg-crit', unknown: 'bg-peer' };

const mark = (level: HealthMark['level'], word: string): HealthMark => ({
	word,
	level,
	dot: DOT[level]
});

/** Returns a label and a color for the health of a cluster. Green means that it survives a failure. */
export function healthMark(cluster: Cluster | null): HealthMark {
	switch (cluster?.health) {
		case 'healthy':
			return cluster.failures_tolerated === 0
				? mark('warn', 'No redundancy')
				: mark('ok', 'Healthy');
		case 'degraded':
			return mark('warn', 'Degraded');
		case 'read_only':
			return mark('crit', 'Read-only');
		case 'no_leader':
			return mark('warn', 'Electing a leader');
		case 'no_quorum':
			return mark('crit', 'No quorum');
		case undefined:
			return mark('unknown', 'Unknown');
	}
}

/** Returns what the title of the window begins with, so that a background tab shows an unhealthy cluster. */
export function titlePrefix(cluster: Cluster | null): string {
	const { word, level } = healthMark(cluster);
	const unhealthy = cluster?.health !== 'healthy' && level !== 'unknown';
	return unhealthy ? `${word} · ` : '';
}
