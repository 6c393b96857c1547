// Adds up the parts of the space, and the load of the nodes. Pure functions.

import type { Consumer, ConsumerKind, FolderSpace, Usage } from '$lib/api/usage';
import { equal, type Bytes } from '$lib/keys/range';

export const FOLDERS_MAX = 100;

export interface Space {
	/** The largest first. After the first `FOLDERS_MAX`, only those that may still grow. */
	folders: readonly FolderSpace[];
	keys: number;
	bytes: number;
}

export const NO_SPACE: Space = { folders: [], keys: 0, bytes: 0 };

/** Adds the next part of the folders below `prefix`. */
export function withPart(space: Space, part: readonly FolderSpace[], prefix: Bytes): Space {
	const folders = [...space.folders];
	let { keys, bytes } = space;
	for (const folder of part) {
		const at = space.folders.findIndex((known) => equal(known.prefix, folder.prefix));
		const known = folders[at] ?? NO_SPACE;
		const sum = { ...folder, keys: known.keys + folder.keys, bytes: known.bytes + folder.bytes };
		folders[at < 0 ? folders.length : at] = sum;
		keys += folder.keys;
		bytes += folder.bytes;
	}
	// Keys are in order: only the last folder continues, and the keys without a folder, which are in between.
	const open = [prefix, ...part.slice(-2).map((folder) => folder.prefix)];
	const isKept = (folder: FolderSpace, at: number) =>
		at < FOLDERS_MAX || open.some((one) => equal(one, folder.prefix));
	return { folders: folders.sort((a, b) => b.bytes - a.bytes).filter(isKept), keys, bytes };
}

/** Returns the load per second over all nodes, the most requests first. */
export function perSecond(nodes: readonly Usage[], kind: ConsumerKind): Consumer[] {
	const sums = new Map<string, Consumer>();
	for (const { seconds, [kind]: consumers } of nodes) {
		for (const { name, ...load } of consumers) {
			const sum = sums.get(name) ?? {
				name,
				requests: 0,
				errors: 0,
				received_bytes: 0,
				sent_bytes: 0
			};
			for (const field of ['requests', 'errors', 'received_bytes', 'sent_bytes'] as const) {
				sum[field] += load[field] / Math.max(1, seconds);
			}
			sums.set(name, sum);
		}
	}
	return [...sums.values()].sort((a, b) => b.requests - a.requests);
}
