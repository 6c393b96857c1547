// Follows a setting. Run `axon put config/level debug` to change it.

import { Axon } from './axon.ts';

const axon = new Axon();
const config = await axon.live('config/');
for await (const values of config.updates()) {
	console.log('level', values.get('level') ?? 'info');
}
