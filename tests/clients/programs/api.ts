// Checks the client's methods against a healthy cluster.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, createServer } from 'node:net';
import { mock } from 'node:test';
import { Axon } from './axon.ts';

const axon = new Axon();
const unreachable = () => assert.fail('the lock has two holders');

// Keys and values are stored unchanged.
for (const key of ['a b+c?d#e%f', 'x/../y', '/é//']) {
	for (const value of ['', 'größe\n', '\x00\x01\x02', 'é'.repeat(200_000)]) {
		await axon.put(key, value, { ttl: 600 });
		assert.equal(await axon.get(key), value);
		const view = await axon.live(key);
		assert.deepEqual([...view.values], [['', value]]);
		view.close();
	}
	assert(await axon.delete(key));
	assert.equal(await axon.get(key), undefined);
}

// So are bytes that are not UTF-8, in values and in keys.
const everyByte = Buffer.from(Array.from({ length: 256 }, (_, byte) => byte));
for (const data of [Buffer.of(255), Buffer.from('f09f9280c328eda080', 'hex'), everyByte]) {
	await axon.put('binary', data);
	const text = (await axon.get('binary')) ?? '';
	await axon.put(`copy/${text}`, text);
	const view = await axon.live('copy/');
	assert.deepEqual([...view.values], [[text, text]]);
	view.close();
	assert.deepEqual(await axon.getBytes(`copy/${text}`), data);
	assert(await axon.delete(`copy/${text}`));
}

// A service that is named after its lease is no lock.
const { id } = await axon.call<{ id: string }>('POST', '/v1/leases', { ttl: 60 });
await axon.call('PUT', `/v1/kv/services/${id}?lease=${id}`, 'address');
await axon.lock('services/lock', async () => {
	const view = await axon.live('services/');
	assert.deepEqual([...view.values], [[id, 'address']]);
	view.close();
});

// A waiter that gives up leaves the queue, and a released lock can't write.
const released = await axon.elect('a job', 'me', async (lock) => {
	await lock.put('bytes', Uint8Array.of(255));
	assert.deepEqual(await axon.getBytes('bytes'), Buffer.of(255));
	assert.equal(await axon.leader('a job'), 'me');
	for (const wait of [0, 0.2]) {
		await assert.rejects(axon.lock('a job', unreachable, { wait }), { code: 'held' });
	}

	const signal = AbortSignal.timeout(200);
	await assert.rejects(axon.lock('a job', unreachable, { signal }), { name: 'TimeoutError' });
	return lock;
});
assert.equal(await axon.leader('a job'), undefined);
await assert.rejects(released.put('bytes', 'late'), { code: 'not_held' });

// The holder learns that its key was deleted long before the next renewal.
await axon.lock(
	'job',
	async (lock) => {
		await axon.call('DELETE', `/v1/locks/job?token=${lock.token}`);
		assert(await lock.waitLost(60));

		// The cluster also rejects the write of a holder that hasn't noticed yet.
		const held = mock.getter(lock, 'held', () => true);
		const late = lock.put('bytes', 'late');
		held.mock.restore();
		await assert.rejects(late, { code: 'not_held' });
	},
	{ ttl: 3600, wait: 0 }
);

// After a pause, `held` is false before any timer has fired.
await axon.lock('job', (lock) => {
	const later = performance.now() + 10_000;
	const clock = mock.method(performance, 'now', () => later);
	assert(!lock.held);
	clock.mock.restore();
});

// Tasks that share a client exclude each other.
const increment = async () => axon.put('count', String(Number((await axon.get('count')) ?? 0) + 1));
await Promise.all(Array.from({ length: 12 }, () => axon.lock('count', increment)));
assert.equal(await axon.get('count'), '12');

const offline = new Axon(['127.0.0.1:1'], { timeout: 0.2 });
await assert.rejects(offline.live('app/'), { code: 'unavailable' });

// Only an address without a scheme defaults to port 9000.
for (const [endpoint, url] of [
	['https://axon.invalid', 'https://axon.invalid'],
	['http://axon.invalid/axon/', 'http://axon.invalid/axon'],
	['axon.invalid/axon', 'https://axon.invalid:9000/axon'],
	['[::1]:1', 'http://[::1]:1']
] as const) {
	const read = new Axon([endpoint], { timeout: 0.1 }).get('count');
	await assert.rejects(read, (error) => String(error).includes(`; ${url}: `));
}

// A silent node is left long before a call would time out there.
const silent = createServer((socket) => socket.unref()).listen(0, '127.0.0.1');
await once(silent.unref(), 'listening');
const silentFirst = `127.0.0.1:${(silent.address() as AddressInfo).port},${process.env.AXON_ENDPOINTS}`;
assert.equal(await new Axon(silentFirst.split(','), { timeout: 2.9, inOrder: true }).get('absent'), undefined);

// The attempt that went there may still be applied, so a rejection is not the last word.
const rejected = new Axon(silentFirst.split(','), { inOrder: true }).call('POST', '/v1/leases/1/keepalive');
await assert.rejects(rejected, { code: 'unavailable', message: /may have been applied/ });

// By default the order is random, so a client may never meet the first endpoint.
let rank = 1;
const descending = mock.method(Math, 'random', () => (rank /= 2));
const reversed = new Axon(silentFirst.split(','));
descending.mock.restore();
await assert.rejects(reversed.call('POST', '/v1/leases/1/keepalive'), { code: 'lease_not_found' });

// A wrong path prefix must not look like a missing key.
const misdirected = new Axon([`${process.env.AXON_ENDPOINTS?.split(',')[0]}/v1`]);
await assert.rejects(misdirected.get('count'), { code: 'not_found' });

for (const ttl of [0, NaN]) {
	await assert.rejects(axon.lock('job', unreachable, { ttl, wait: 0 }), { code: 'bad_request' });
}
