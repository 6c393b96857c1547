import { expect, it } from 'vitest';
import type { Incident } from '$lib/api/types';
import { eventsAround, incidentEffect, needingAttention } from './incidents';

const outage: Incident = {
	id: 1,
	kind: 'no_quorum',
	outage: true,
	refuted: false,
	severity: 'error',
	node: null,
	started: 100_000,
	ended: 128_000,
	causes: ['node2: was killed (signal 9)'],
	failed_requests: 14,
	next_step: null,
	acknowledged_by: null,
	alerted: null
};

it('describes the length and the effect', () => {
	expect(incidentEffect(outage, 0)).toBe('resolved after 28 s, 14 requests failed');
	expect(incidentEffect({ ...outage, ended: null, failed_requests: 0 }, 112_400)).toBe(
		'for 12 s, no request failed'
	);
	expect(incidentEffect({ ...outage, outage: false }, 0)).toBe('resolved after 28 s');
});

it('needs attention until it has ended and is acknowledged', () => {
	const acknowledged = { ...outage, acknowledged_by: 'ada' };
	const running = { ...acknowledged, ended: null };
	expect(needingAttention([outage, acknowledged, running])).toEqual([outage, running]);
});

it('has the events from its start on', () => {
	expect(eventsAround(outage)).toEqual({ since: 95_000, until: 158_000 });
	expect(eventsAround({ ...outage, ended: null })).toEqual({ since: 95_000 });
});
