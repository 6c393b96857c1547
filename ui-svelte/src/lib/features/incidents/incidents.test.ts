import { expect, it } from 'vitest';
import type { Incident } from '$lib/api/types';
import { eventsAround, incidentEffect } from './incidents';

const outage: Incident = {
	id: 1,
	kind: 'no_quorum',
	outage: true,
	refuted: false,
	severity: 'error',
	node: null,
	started: 100_000,
	ended: 128_000,
	cause: 'a majority of the voters was down',
	failed_requests: 14,
	next_step: null,
	alerted: null
};

it('describes the length and the effect', () => {
	expect(incidentEffect(outage, 0)).toBe('Resolved after 28 s · at least 14 requests failed');
	expect(incidentEffect({ ...outage, ended: null, failed_requests: null }, 112_400)).toBe(
		'Ongoing for 12 s · failed requests unknown'
	);
	expect(incidentEffect({ ...outage, outage: false }, 0)).toBe('Resolved after 28 s');
});

it('has the events from its start on', () => {
	expect(eventsAround(outage)).toBe('since=95000&until=158000');
	expect(eventsAround({ ...outage, ended: null })).toBe('since=95000');
});
