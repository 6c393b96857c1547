// The commands of the palette.

import BookOpen from '@lucide/svelte/icons/book-open';
import KeyRound from '@lucide/svelte/icons/key-round';
import Plus from '@lucide/svelte/icons/plus';
import Radio from '@lucide/svelte/icons/radio';
import Server from '@lucide/svelte/icons/server';
import { goto } from '$app/navigation';
import { resolve } from '$app/paths';
import { getPage } from '$lib/api/kv';
import type { Node } from '$lib/api/types';
import { nodeActions, openAddNode } from '$lib/features/nodes/actions.svelte';
import { allowedPages } from '$lib/features/shell/pages';
import { display, fromShown } from '$lib/format/key';
import { dataHref, watchHref } from '$lib/keys/url';
import { live } from '$lib/live/cluster.svelte';
import { ALL_KEYS, session } from '$lib/state/session.svelte';
import type { Icon } from '$lib/ui/types';
import { matches } from './match';

export type Command = {
	group: 'Pages' | 'Nodes' | 'Actions' | 'Keys';
	label: string;
	icon: Icon;
	/** Shown beside the label. */
	note?: string | undefined;
	keys?: string | undefined;
	/** The key that the label names. */
	key?: Uint8Array | undefined;
	mono?: boolean | undefined;
	disabledReason?: string | null | undefined;
	run: () => void;
};

/** The number of commands per group while the search is empty. */
const FIRST = 4;
const KEYS_MAX = 6;

function pages(): Command[] {
	const [watched] = session.may('read', ALL_KEYS) ? [ALL_KEYS] : session.readable;
	const all = [
		...allowedPages(),
		...(watched
			? [{ href: watchHref(watched), label: 'Watch', icon: Radio, keys: undefined }]
			: []),
		{ href: resolve('/reference'), label: 'API reference', icon: BookOpen, keys: undefined }
	];
	return all.map(({ href, label, icon, keys }) => ({
		group: 'Pages',
		label,
		icon,
		keys,
		run: () => void goto(href)
	}));
}

const nodes = (all: readonly Node[]): Command[] =>
	all.map((node) => ({
		group: 'Nodes',
		label: node.id,
		note: [node.role ?? node.membership, node.address].filter(Boolean).join(' · '),
		icon: Server,
		mono: true,
		run: () => void goto(resolve(`/nodes/${node.id}`))
	}));

const actions = (all: readonly Node[]): Command[] => [
	{ group: 'Actions', label: 'Add node', icon: Plus, run: openAddNode },
	...all.flatMap((node) =>
		nodeActions(node).map(({ label, icon, disabledReason, onselect }): Command => ({
			group: 'Actions',
			label: `${label} · ${node.id}`,
			icon: icon ?? Server,
			disabledReason,
			run: () => onselect?.()
		}))
	)
];

/** Returns the matching pages, nodes and actions; a few of each for an empty search. */
export function commands(query: string, all: readonly Node[]): Command[] {
	const groups = [pages(), nodes(all), session.may('operator') ? actions(all) : []];
	if (query.trim() === '') {
		const [first = [], ...others] = groups;
		return [...first, ...others.flatMap((group) => group.slice(0, FIRST))];
	}
	return groups
		.flat()
		.filter(({ label, note = '', group }) => matches(query, `${label} ${note} ${group}`));
}

/** Returns the first keys that start with the search text. */
export async function keysOf(query: string, signal: AbortSignal): Promise<Command[]> {
	const prefix = fromShown(query);
	if (!session.may('read', { prefix })) return [];
	const { items } = await getPage(
		{
			prefix,
			limit: KEYS_MAX,
			keysOnly: true,
			// Without a leader only local reads work.
			consistency: live.canWrite.ok ? 'linearizable' : 'local'
		},
		signal
	);
	return items.map(({ key }) => ({
		group: 'Keys',
		label: display(key).text,
		icon: KeyRound,
		key,
		run: () => void goto(dataHref({ key }))
	}));
}
