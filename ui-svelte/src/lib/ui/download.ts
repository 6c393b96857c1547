import { Action } from '$lib/state/action.svelte';
import { save } from './save';

/** Downloads a file from the server. An incomplete one is not saved. */
export class Download extends Action {
	/** `subject` names the file in an error: `The backup`. */
	start(subject: string, name: string, read: () => Promise<Blob>): void {
		void this.run({ subject, verb: 'downloaded' }, async () => save(await read(), name));
	}
}
