// Checks that the ports of `make run` are free, so that nobody waits for a build to learn it. The
// defaults are those of axon-launcher/src/args.rs, which cannot be asked before it is built.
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

/** The launcher reports any other error, such as an invalid address. */
async function isTaken(host, port) {
	try {
		const server = createServer().listen({ host, port });
		await once(server, 'listening');
		server.close();
		return false;
	} catch (error) {
		return error.code === 'EADDRINUSE';
	}
}

const [, host, portText] = /^\[?(.*?)\]?:(\d+)$/.exec(args.listen) ?? [];
const dashboardPort = Number(portText);
const basePort = Number(args['base-port']);

async function check(host, port) {
	if (!(await isTaken(host, port))) return;

	// Both flags, because the usual cause is another cluster, which has all of these ports.
	const flags = `--listen 127.0.0.1:${dashboardPort + 1} --base-port ${basePort + 100}`;
	console.error(`Port ${port} is in use: free it, or try make run ARGS="${flags}"`);
	process.exit(1);
}

await check(host, dashboardPort);

// The nodes of an existing cluster may still be running, and the launcher adopts them.
if (!existsSync(`${args['data-dir']}/cluster.json`)) {
	for (let node = 0; node < Number(args.nodes); node++) {
		const apiPort = basePort + 10 * node;
		await check('127.0.0.1', apiPort);
		await check('127.0.0.1', apiPort + 1);
	}
}
