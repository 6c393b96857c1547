// Checks that the ports of `make run` are free, so that nobody waits for a build to learn it.
//
//   usage: node check-ports.mjs ARGUMENTS_OF_THE_LAUNCHER...

import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { createServer } from 'node:net';
import { parseArgs } from 'node:util';

const { env } = process;
const { values: args } = parseArgs({
	strict: false,
	options: {
		listen: { type: 'string', default: env.AXON_LAUNCHER_LISTEN ?? '127.0.0.1:8080' },
		'base-port': { type: 'string', default: env.AXON_LAUNCHER_BASE_PORT ?? '9000' },
		'data-dir': { type: 'string' },
		nodes: { type: 'string' }
	}
});

/** Exits if the port is taken. The launcher reports any other error, such as an invalid address. */
async function check(host, port, alternative) {
	try {
		const server = createServer().listen({ host, port });
		await once(server, 'listening');
		server.close();
	} catch (error) {
		if (error.code !== 'EADDRINUSE') return;
		console.error(`Port ${port} is in use: free it, or try make run ARGS="${alternative}"`);
		process.exit(1);
	}
}

const [, host, port] = /^\[?(.*?)\]?:(\d+)$/.exec(args.listen) ?? [];
await check(host, Number(port), `--listen 127.0.0.1:${Number(port) + 1}`);

// The nodes of an existing cluster may still be running, and the launcher adopts them.
if (!existsSync(`${args['data-dir']}/cluster.json`)) {
	const base = Number(args['base-port']);
	const alternative = `--base-port ${base + 1000}`;

	for (let node = 0; node < Number(args.nodes); node++) {
		const apiPort = base + 10 * node;
		await check('127.0.0.1', apiPort, alternative);
		await check('127.0.0.1', apiPort + 1, alternative);
	}
}
