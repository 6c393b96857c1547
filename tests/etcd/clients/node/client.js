#!/usr/bin/env node
// Uses the Node client `etcd3` while the leader of the cluster is killed.
//
// usage: client.js ENDPOINT...
'use strict';

const assert = require('node:assert');
const { once } = require('node:events');
const { setTimeout: sleep } = require('node:timers/promises');
const { Etcd3, EtcdLockFailedError } = require('etcd3');

// Seconds that a lease lives without its client.
const TTL = 5;
const DEADLINE = Date.now() + 60_000;

/** Repeats a call while the cluster changes its leader. */
async function eventually(call) {
	for (;;) {
		try {
			return await call();
		} catch (error) {
			if (Date.now() > DEADLINE) throw error;
			await sleep(100);
		}
	}
}

async function main() {
	const client = new Etcd3({ hosts: process.argv.slice(2) });

	const lock = client.lock('node/lock').ttl(TTL);
	await lock.acquire();
	const isLocked = () => assert.rejects(client.lock('node/lock').acquire(), EtcdLockFailedError);
	await isLocked();

	const election = client.election('node', TTL);
	const campaign = election.campaign('before');
	await campaign.wait();
	campaign.on('error', (error) => {
		throw error;
	});
	assert.equal(await election.leader(), 'before');

	const seen = [];
	const watcher = await client.watch().key('node/counter').create();
	watcher.on('put', (pair) => seen.push(pair.value.toString()));

	// Each increment is a transaction. The library repeats one whose outcome it does not know.
	let running = true;
	let succeeded = 0;
	const increment = async (transaction) => {
		const count = Number((await transaction.get('node/counter').string()) ?? 0);
		await transaction.put('node/counter').value(count + 1);
	};
	const counting = (async () => {
		while (running) {
			await eventually(() => client.stm({ retries: 10 }).transact(increment));
			succeeded += 1;
		}
	})();

	console.log('kill the leader');
	await once(process.stdin, 'data');

	await eventually(() => campaign.proclaim('after'));
	assert.equal(await eventually(() => election.leader()), 'after');
	// Longer than the lease would live without its client.
	await sleep((TTL + 1) * 1000);
	running = false;
	await counting;
	const total = await eventually(() => client.get('node/counter').number());
	assert(succeeded > 0 && total >= succeeded, `${succeeded} increments, but the counter is ${total}`);
	await eventually(() => assert(seen.length >= total));
	assert.deepEqual(seen, Array.from({ length: total }, (_, index) => String(index + 1)));

	await eventually(isLocked);
	await eventually(() => lock.release());
	await eventually(() => client.lock('node/lock').acquire());
	console.log(`${succeeded} increments`);
}

main().then(
	() => process.exit(0),
	(error) => {
		console.error(error);
		process.exit(1);
	},
);
