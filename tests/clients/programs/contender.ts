// Competes for a lock and an election, follows `app/`, and prints timestamped events as JSON.

import { once } from 'node:events';
import { Axon, type Lock } from './axon.ts';

const ttl = Number(process.env.TTL);

function report(subject: string, state: unknown): void {
	console.log(JSON.stringify({ at: Date.now() / 1000, subject, state }));
}

// Each task has its own client, so that it can't rely on another task to leave a failed node.
async function compete(subject: string): Promise<void> {
	const axon = new Axon();
	const hold = async (lock: Lock) => {
		report(subject, 'held');
		await once(lock.signal, 'abort');
		report(subject, 'lost');
	};

	for (;;) {
		if (subject === 'lock') await axon.lock('app/lock', hold, { ttl });
		else await axon.elect('app/election', 'me', hold, { ttl });
	}
}

const config = await new Axon().live('app/');
void compete('lock');
void compete('election');
setInterval(() => report('stale', config.stale), 200);
for await (const values of config.updates()) report('config', Object.fromEntries(values));
