// Runs a scheduler in one process at a time. Start two copies, and stop the one that leads.

import { Axon } from './axon.ts';

const axon = new Axon();
for (;;) {
	await axon.elect('scheduler', `worker-${process.pid}`, async (leadership) => {
		console.log('leading');
		while (!(await leadership.waitLost(1))) {
			console.log('scheduling');
		}
		console.log('no longer leading');
	});
}
