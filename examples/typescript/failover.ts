// Writes and reads a key while nodes fail. Stop the leader while it runs.

import { setTimeout as sleep } from 'node:timers/promises';
import { call } from './axon';

for (let number = 1; number <= 20; number++) {
	await call('PUT', '/v1/kv/beat', String(number));
	const beat = await call<{ value: string }>('GET', '/v1/kv/beat');
	console.log(`beat ${beat.value}`);
	await sleep(200);
}
