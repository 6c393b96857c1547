// Counts each order once, although it is delivered twice. A second run changes nothing.

import { setTimeout as sleep } from 'node:timers/promises';
import { Axon } from './axon.ts';

const axon = new Axon();

function count(order: number): Promise<{ value: number }> {
	return axon.call('POST', '/v1/add/sold?amount=1', undefined, {
		idempotencyKey: `order-${order}`
	});
}

for (let order = 1; order <= 20; order++) {
	await count(order);
	const sold = await count(order);
	console.log(`sold ${sold.value}`);
	await sleep(200);
}
