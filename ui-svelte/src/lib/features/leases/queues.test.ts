import { describe, expect, it } from 'vitest';
import type { Lease, Candidate } from '$lib/api/leases';
import { display, toBytes } from '$lib/format/key';
import { losses, queueNames } from './queues';

const lease = (id: string, ...queues: string[]): Lease => ({
	id,
	ttl: 10,
	remaining: 9,
	keys: [],
	lockKeys: queues.map((name) => ({ key: toBytes(`${name}/${id}`), queue: toBytes(name) })),
	more: false
});

const candidate = (token: number, lease: string): Candidate => ({
	token,
	lease,
	value: toBytes('')
});

describe('locks and elections', () => {
	it('are found by the keys of their leases', () => {
		const leases = [lease('a1', 'jobs/nightly'), lease('b2', 'jobs/nightly'), lease('c3', 'a')];
		const names = queueNames(leases).map((name) => display(name).text);
		expect(names).toEqual(['a', 'jobs/nightly']);
	});

	it('are lost with a lease', () => {
		const name = toBytes('jobs');
		const queue = { name, candidates: [candidate(3, 'a1'), candidate(5, 'b2')] };
		expect(losses(lease('a1'), [queue])).toEqual([
			'This releases jobs to the next waiter (1 waiting).'
		]);
		expect(losses(lease('b2'), [queue])).toEqual(['The client will stop waiting for jobs.']);
		expect(losses(lease('c3'), [queue])).toEqual([]);
		const alone = { name, candidates: [candidate(3, 'a1')] };
		expect(losses(lease('a1'), [alone])).toEqual([
			'This releases jobs. No other client is waiting.'
		]);
	});
});
