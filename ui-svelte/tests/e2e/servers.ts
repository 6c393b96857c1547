// Three `axon-server` processes without a launcher, with TLS and a token.

import { execFileSync, spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { request, type APIRequestContext } from '@playwright/test';
import type { Cluster } from '../../src/lib/api/types';
import { freePorts, SERVER, until } from './cluster';

export const TOKEN = 'the-token-of-the-nodes';
export const NAMES = ['n1', 'n2', 'n3'];

export class Servers {
	readonly directory = mkdtempSync(join(tmpdir(), 'axon-e2e-'));
	private readonly running = new Map<string, ChildProcess>();

	private constructor(
		private readonly port: number,
		private readonly client: APIRequestContext
	) {}

	static async start(): Promise<Servers> {
		const client = await request.newContext({ ignoreHTTPSErrors: true });
		const servers = new Servers(await freePorts(NAMES.length), client);
		writeFileSync(servers.file('secret'), '86a3f7d0c1e95b24d1e0937ab5c2f846', { mode: 0o600 });
		writeFileSync(servers.file('token'), TOKEN, { mode: 0o600 });
		const ca = execFileSync(SERVER, ['ca', '--secret-file', servers.file('secret')], { env: {} });
		writeFileSync(servers.file('ca.pem'), ca);
		for (const name of NAMES) servers.run(name);
		const create = ['create-cluster', '--members', servers.address('n1', 1), '--wait', '1m'];
		execFileSync(SERVER, [...create, '--secret-file', servers.file('secret')], { env: {} });
		await servers.healthy('n1');
		return servers;
	}

	file = (name: string) => join(this.directory, name);

	/** The API's address of `n1`, `n2` and so on; that of its peers is the next port. */
	address = (name: string, offset = 0) => `127.0.0.1:${this.port + 10 * Number(name[1]) + offset}`;

	url = (name: string) => `https://${this.address(name)}`;

	run(name: string, flags: string[] = []): void {
		const args = [
			...['run', '--name', name, '--data-dir', this.file(name), '--listen', this.address(name)],
			...['--secret-file', this.file('secret'), '--token-file', this.file('token')],
			...['--archive', this.file('archive'), '--archive-plaintext', '--archive-local'],
			...['--archive-interval', '1s'],
			...(flags.length > 0 ? flags : ['--members', NAMES.map((one) => this.address(one, 1)).join()])
		];
		this.running.set(name, spawn(SERVER, args, { env: {}, stdio: 'ignore' }));
	}

	/** Creates a self-signed certificate for a user, which is its own CA. */
	clientCertificate(user: string): { certPath: string; keyPath: string } {
		const files = { certPath: this.file(`${user}.pem`), keyPath: this.file(`${user}.key`) };
		const args = ['req', '-x509', '-newkey', 'rsa:2048', '-noenc', '-subj', `/CN=${user}`];
		execFileSync('openssl', [...args, '-out', files.certPath, '-keyout', files.keyPath], {
			stdio: 'ignore'
		});
		return files;
	}

	async kill(name: string): Promise<void> {
		const process = this.running.get(name);
		this.running.delete(name);
		if (process?.kill('SIGKILL')) await once(process, 'exit');
	}

	/** Sends a request to a node and returns the JSON of the response; throws for an error response. */
	async json<T>(name: string, method: string, path: string, data?: unknown, token = TOKEN) {
		const headers = { authorization: `Bearer ${token}` };
		const options = { method, headers, data, failOnStatusCode: true };
		return (await (await this.client.fetch(this.url(name) + path, options)).json()) as T;
	}

	/** Waits until a node sees three voters online, and returns what it sees. */
	healthy(name: string): Promise<Cluster> {
		const check = async () => {
			const cluster = await this.json<Cluster>(name, 'GET', '/api/v1/cluster');
			return cluster.health === 'healthy' && cluster.online === NAMES.length && cluster;
		};
		return until('the cluster is healthy', check, 60_000);
	}

	async end(): Promise<void> {
		await Promise.all([...this.running.keys()].map((name) => this.kill(name)));
		await this.client.dispose();
		rmSync(this.directory, { recursive: true, force: true });
	}
}
