// A node's own view of the cluster, polled while its page is open.

import { messageOf } from '$lib/api/client';
import { nodeMembers, nodeStatus } from '$lib/api/nodes';
import type { Members, Status } from '$lib/api/types';
import { clock } from '$lib/live/clock.svelte';

/** Time between two requests. */
const POLL_EVERY_MS = 1_000;

export class OwnView {
	status = $state.raw<Status | null>(null);
	members = $state.raw<Members | null>(null);
	/** The time of the last response, by the server's clock. */
	at = $state<number | null>(null);
	/** The error of the last request. */
	error = $state<string | null>(null);

	/** Polls a node until the returned function is called. */
	follow(name: string): () => void {
		const ended = new AbortController();
		let timer: ReturnType<typeof setTimeout> | undefined;
		const poll = async () => {
			// A hidden tab sends no requests.
			if (!document.hidden) await this.#poll(name, ended.signal);
			if (!ended.signal.aborted) timer = setTimeout(() => void poll(), POLL_EVERY_MS);
		};
		void poll();
		return () => {
			ended.abort();
			clearTimeout(timer);
		};
	}

	async #poll(name: string, signal: AbortSignal): Promise<void> {
		try {
			const [status, members] = await Promise.all([
				nodeStatus(name, signal),
				nodeMembers(name, signal)
			]);
			this.status = status;
			this.members = members;
			this.at = clock.now;
			this.error = null;
		} catch (reason) {
			if (signal.aborted) return;
			this.error = messageOf(reason);
		}
	}
}
