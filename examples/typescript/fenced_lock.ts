// Writes a report while holding a lock. If you start two copies, they take turns.

import { setTimeout as sleep } from 'node:timers/promises';
import { Axon } from './axon.ts';

const axon = new Axon();
await axon.lock('jobs/report', async (lock) => {
	for (let page = 1; page <= 20; page++) {
		await lock.put('report', `page ${page}`); // Throws an error if the lock was lost.
		console.log(`page ${page}`);
		await sleep(200);
	}
});
