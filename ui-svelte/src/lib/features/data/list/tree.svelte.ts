/** The key prefixes as a tree, split at a delimiter. Each level is loaded when it is opened. */
import { prefixes, type Child, type Consistency } from '$lib/api/kv';
import { isAborted } from '$lib/api/problem';
import { toBytes } from '$lib/format/key';
import { keyId, startsWith, type Bytes } from '$lib/keys/range';
import { session } from '$lib/state/session.svelte';

/** Keys and prefixes of a level to load at a time. */
const LEVEL_ROWS = 1_000;

/** A prefix, with the prefixes below it once it was opened. */
export class Branch {
	open = $state(false);
	loading = $state(false);
	error = $state.raw<unknown>(null);
	children = $state.raw<readonly Branch[]>([]);
	/** The cursor for the rest of the level; null: it is complete. */
	next = $state.raw<string | null>(null);
	/** The revision of the children; null: not loaded yet; 0: they are the user's permissions. */
	revision = $state.raw<number | null>(null);
	/** The number of loaded keys and prefixes of this level. */
	seen = $state(0);

	readonly id: string;

	constructor(
		readonly prefix: Bytes,
		/** The number of its keys; null: the root, or the prefix of a permission. */
		readonly child: Child | null,
		/** The parent prefix. */
		readonly parent: Branch | null
	) {
		this.id = keyId(prefix);
	}
}

export class PrefixTree {
	delimiter = $state('/');
	root = $state.raw(new Branch(new Uint8Array(), null, null));
	#read: Consistency = 'linearizable';
	#past: number | null = null;
	#request = new AbortController();

	/** Reloads the first level and all open levels, as of revision `past`; null: the latest. */
	async refresh(read: Consistency, past = this.#past): Promise<void> {
		this.#request.abort();
		this.#request = new AbortController();
		this.#read = read;
		this.#past = past;
		const open = openPrefixes(this.root);
		const root = new Branch(new Uint8Array(), null, null);
		root.open = true;
		await this.#load(root);
		await this.#reopen(root, open);
		// Replaced only when it is complete, so that the view does not jump.
		this.root = root;
	}

	split(delimiter: string): void {
		this.delimiter = delimiter;
		this.root = new Branch(new Uint8Array(), null, null);
		void this.refresh(this.#read);
	}

	async toggle(branch: Branch, open = !branch.open): Promise<void> {
		branch.open = open;
		if (open && branch.revision === null && !branch.loading) await this.#load(branch);
	}

	/** Loads more of a level that is not complete. */
	more(branch: Branch): Promise<void> {
		return this.#load(branch);
	}

	async #reopen(branch: Branch, open: readonly string[]): Promise<void> {
		for (const child of branch.children) {
			if (!open.includes(child.id)) continue;
			child.open = true;
			await this.#load(child);
			await this.#reopen(child, open);
		}
	}

	async #load(branch: Branch): Promise<void> {
		if (!session.may('read', { prefix: branch.prefix })) {
			const permitted = session.readableIn(branch.prefix);
			branch.children = permitted.map((prefix) => new Branch(prefix, null, branch));
			branch.revision = 0;
			return;
		}
		const signal = this.#request.signal;
		branch.loading = true;
		branch.error = null;
		try {
			const page = await prefixes(
				{
					prefix: branch.prefix,
					delimiter: toBytes(this.delimiter),
					limit: LEVEL_ROWS,
					keysOnly: true,
					cursor: branch.next ?? undefined,
					revision: this.#past ?? undefined,
					consistency: this.#read
				},
				signal
			);
			const found = page.children.map((child) => new Branch(child.prefix, child, branch));
			branch.children = [...branch.children, ...found];
			branch.next = page.next;
			branch.seen += page.children.length + page.items.length;
			branch.revision = page.revision;
		} catch (error) {
			if (!signal.aborted && !isAborted(error)) branch.error = error;
		} finally {
			branch.loading = false;
		}
	}
}

/** Returns the ids of all open branches below `branch`. */
function openPrefixes(branch: Branch): string[] {
	const open = branch.children.filter((child) => child.open);
	return open.flatMap((child) => [child.id, ...openPrefixes(child)]);
}

/** Returns the visible branches in order, with their depth. */
export function branchesInView(branch: Branch, depth = 0): { branch: Branch; depth: number }[] {
	return branch.children.flatMap((child) => [
		{ branch: child, depth },
		...(child.open ? branchesInView(child, depth + 1) : [])
	]);
}

/** Returns the part of a prefix that follows its parent. */
export function ownPart(branch: Branch): Bytes {
	const above = branch.parent?.prefix ?? new Uint8Array();
	return startsWith(branch.prefix, above) ? branch.prefix.subarray(above.length) : branch.prefix;
}
