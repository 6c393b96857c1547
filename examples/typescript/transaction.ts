// Moves money between two accounts. Their sum never changes, whoever else does the same.

import { setTimeout as sleep } from 'node:timers/promises';
import { Axon } from './axon.ts';

const axon = new Axon();

type Account = { value: string; mod_revision: number };
type Done = { succeeded: boolean; results: { add: { value: number } }[] };

async function transfer(source: string, target: string, amount: number): Promise<number[]> {
	for (;;) {
		const { value, mod_revision } = await axon.call<Account>('GET', `/v1/kv/${source}`);
		if (Number(value) < amount) throw new Error(`${source} has only ${value}`);

		const done = await axon.call<Done>('POST', '/v1/txn', {
			compare: [{ key: source, target: 'mod_revision', op: '=', mod_revision }],
			success: [{ add: { key: source, amount: -amount } }, { add: { key: target, amount } }]
		});

		// If another client changed the account after the read, try again.
		if (done.succeeded) return done.results.map((result) => result.add.value);
	}
}

await axon.put('accounts/ann', '100');
await axon.put('accounts/bob', '0');

for (let round = 0; round < 20; round++) {
	const [ann, bob] = await transfer('accounts/ann', 'accounts/bob', 5);
	console.log(`ann ${ann} bob ${bob}`);
	await sleep(200);
}
