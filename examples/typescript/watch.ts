// Prints the keys under a prefix, and then every change to them.

import { Axon } from './axon.ts';

const axon = new Axon();
for await (const event of axon.watch('config/')) {
	for (const change of event.changes) {
		console.log(change.key, change.value ?? '(deleted)');
	}
}
