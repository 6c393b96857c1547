// Puts, gets, transacts and locks through a client that @hey-api/openapi-ts has generated.

import { acquireLock, getValue, putValue, releaseLock, transact } from './axon-client';
import { client } from './axon-client/client.gen';

const [endpoint] = (process.env.AXON_ENDPOINTS ?? '127.0.0.1:9000').split(',');
client.setConfig({ baseUrl: endpoint.includes('://') ? endpoint : `http://${endpoint}` });

const key = 'shop/stock';
await putValue({ path: { key }, body: new Blob(['41']), throwOnError: true });
const stock = await getValue({ path: { key }, throwOnError: true });
console.log('get', await stock.data.text());

const missing = await getValue({ path: { key: 'shop/nothing' } });
console.log('error', missing.error?.code);

const success = [{ add: { key, amount: 1 } }, { get: { key } }];
const done = await transact({ body: { success }, throwOnError: true });
const result = done.data.results[1];
if ('get' in result) console.log('transact', result.get.kv?.value);

const path = { name: 'jobs/restock' };
const request = { path, body: { ttl: 10 }, headers: { 'Idempotency-Key': crypto.randomUUID() } };
const lock = await acquireLock({ ...request, throwOnError: true });
const again = await acquireLock({ ...request, throwOnError: true });
console.log('lock', again.data.token === lock.data.token ? 'same' : 'other');

const released = await releaseLock({ path, query: { token: lock.data.token }, throwOnError: true });
console.log('release', released.data.status);
