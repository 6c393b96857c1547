// Runs a job under a lock. Its writes are applied only while it holds that lock.

import { setTimeout as sleep } from 'node:timers/promises';
import { call, Problem } from './axon';

type Lock = { token: number; lease: string };

const { token, lease } = await call<Lock>('POST', '/v1/locks/jobs/report', { ttl: 10, wait: 10 });

async function write(value: string): Promise<boolean> {
	// The holder has the key NAME/LEASE, and its token is the revision that created that key.
	const key = `jobs/report/${lease}`;
	const done = await call<{ succeeded: boolean }>('POST', '/v1/txn', {
		compare: [{ key, target: 'create_revision', op: '=', create_revision: token }],
		success: [{ put: { key: 'report', value } }]
	});
	return done.succeeded;
}

try {
	for (let page = 1; page <= 20; page++) {
		await call('POST', `/v1/leases/${lease}/keepalive`);
		if (!(await write(`page ${page}`))) throw new Error('the lock is lost');
		console.log(`page ${page}`);
		await sleep(200);
	}
} finally {
	await call('DELETE', `/v1/locks/jobs/report?token=${token}`).catch((error) => {
		// The lock is lost, or an earlier attempt has released it.
		if (!(error instanceof Problem && error.code === 'not_held')) throw error;
	});
}

console.log(`a late write is ${(await write('late')) ? 'applied' : 'rejected'}`);
