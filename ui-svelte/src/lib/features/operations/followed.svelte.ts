// An operation as it was last seen. A launcher that starts again has forgotten it, but what has ended
// stays as it ended.

import type { Operation } from '$lib/api/types';
import { live } from '$lib/live/cluster.svelte';
import { operationKey } from './labels';

export class FollowedOperation {
	#seen: Operation;
	/** The run of the launcher in which it was last seen. */
	#epoch = live.epoch;

	constructor(first: Operation) {
		this.#seen = first;
	}

	get operation(): Operation {
		const key = operationKey(this.#seen);
		const current = live.operations.find((operation) => operationKey(operation) === key);
		if (current !== undefined) {
			this.#seen = current;
			this.#epoch = live.epoch;
		}
		return this.#seen;
	}

	/** Whether the launcher was restarted while it ran, so that its outcome is unknown. */
	get isLost(): boolean {
		return this.operation.state === 'running' && live.epoch !== this.#epoch;
	}
}
