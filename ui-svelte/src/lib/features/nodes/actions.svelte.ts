// The actions on nodes: the items of a node's menu, and the open dialog. ActionDialogs.svelte has the
// dialogs; the layout mounts it once.

import { SvelteMap, SvelteSet } from 'svelte/reactivity';
import { resolve } from '$app/paths';
import { act, dryRun, type NodeAction } from '$lib/api/nodes';
import type { DryRun, Node, Operation } from '$lib/api/types';
import { sentence } from '$lib/format/sentence';
import { live } from '$lib/live/cluster.svelte';
import { session } from '$lib/state/session.svelte';
import { toasts } from '$lib/ui/toasts.svelte';
import {
	ACTION_LABEL,
	actionsOn,
	deedOf,
	GUARDED,
	needsDialog,
	unavailableReason
} from './availability';
import ArrowUpFromLine from '@lucide/svelte/icons/arrow-up-from-line';
import Crown from '@lucide/svelte/icons/crown';
import Play from '@lucide/svelte/icons/play';
import RefreshCw from '@lucide/svelte/icons/refresh-cw';
import RotateCw from '@lucide/svelte/icons/rotate-cw';
import Square from '@lucide/svelte/icons/square';
import Trash from '@lucide/svelte/icons/trash-2';
import Zap from '@lucide/svelte/icons/zap';
import { operationKey, operationTitle } from '$lib/features/operations/labels';
import { Action } from '$lib/state/action.svelte';
import type { MenuItem } from '$lib/ui/types';

/** The dialog that is open, if any. */
type Open =
	| { kind: 'action'; action: NodeAction; node: Node }
	| { kind: 'command'; node: Node }
	| { kind: 'operation'; started: Operation }
	| { kind: 'add' }
	| { kind: 'rolling_restart' };

class Dialogs {
	open = $state.raw<Open | null>(null);
	/** Operations of this page whose end is reported by a toast, by `operationKey`. */
	readonly followed = new SvelteSet<string>();
	/** Runs the actions that need no dialog, by node. */
	readonly runners = new SvelteMap<string, Action>();
	/** Why the server would reject an action, by node, as of the last dry run. */
	readonly rejections = new SvelteMap<string, Partial<Record<NodeAction, string>>>();
}

export const dialogs = new Dialogs();

export const ICON = {
	start: Play,
	stop: Square,
	restart: RotateCw,
	kill: Zap,
	promote: ArrowUpFromLine,
	transfer: Crown,
	replace: RefreshCw,
	decommission: Trash
};

/** Opens the dialog for adding a node. */
export function openAddNode(): void {
	if (session.may('operator')) dialogs.open = { kind: 'add' };
}

/** Opens the dialog for restarting all nodes, one at a time. */
export function openRollingRestart(): void {
	dialogs.open = { kind: 'rolling_restart' };
}

/** Carries an action out immediately if it is harmless, or else opens a dialog that shows its effect. */
export async function openAction(action: NodeAction, name: string): Promise<void> {
	const node = live.node(name);
	if (node === undefined) return;
	const ask = () => {
		dialogs.open = { kind: 'action', action, node };
	};
	if (action !== 'restart' && action !== 'start') return ask();
	if (!node.managed) {
		dialogs.open = { kind: 'command', node };
		return;
	}

	const runner = dialogs.runners.get(name) ?? new Action();
	dialogs.runners.set(name, runner);

	// This is a new request, not a retry of an earlier one.
	runner.settle();
	await runner.run(deedOf(action, name), async () => {
		// A dry run changes nothing, so its failure is for the dialog to show.
		const dry = await dryRun(node, action).catch(() => null);
		if (dry === null || needsDialog(action, dry)) ask();
		else announce(await act(name, action));
	});
}

/** Returns the items of a node's menu. Unavailable actions are disabled, with the reason. */
export function nodeActions(node: Node, except: readonly NodeAction[] = []): MenuItem[] {
	if (!session.may('operator')) return [];

	const actions = actionsOn(node).filter((action) => !except.includes(action));
	return actions.map((action) => ({
		label: ACTION_LABEL[action],
		icon: ICON[action],
		danger: action === 'decommission' || action === 'kill',
		separator: action === 'replace',
		disabledReason: disabledReason(action, node),
		onselect: () => void openAction(action, node.id)
	}));
}

/** Returns why an action on a node is unavailable now; null if it is available. */
export function disabledReason(action: NodeAction, node: Node): string | null {
	if (live.connection === 'offline') return 'The server is not responding';
	const reason = unavailableReason(action, node, live.operations);
	return reason ?? dialogs.rejections.get(node.id)?.[action] ?? null;
}

/** Loads the reasons why the server would reject actions on a node. Called when its menu opens. */
export async function loadRejections(node: Node): Promise<void> {
	if (!session.may('operator')) return;
	dialogs.rejections.delete(node.id);
	const guarded = actionsOn(node).filter((action) => GUARDED.includes(action));
	const results = await Promise.allSettled(guarded.map((action) => dryRun(node, action)));
	const rejections: Partial<Record<NodeAction, string>> = {};
	results.forEach((result, at) => {
		const action = guarded[at];
		if (action && result.status === 'fulfilled' && !result.value.allowed) {
			rejections[action] = rejectionReason(result.value);
		}
	});
	dialogs.rejections.set(node.id, rejections);
}

/** Returns the reason of a rejected dry run as a sentence. */
export function rejectionReason(dry: DryRun): string {
	const names = live.nodes.map((node) => node.id);
	return dry.reason ? sentence(dry.reason, names) : 'Rejected by the server';
}

/** Shows the progress of an operation in place of the dialog `from`, or else as a toast. */
export function showProgress(started: Operation, from: Open['kind']): void {
	if (dialogs.open?.kind === from) dialogs.open = { kind: 'operation', started };
	else announce(started);
}

/** Shows a toast for a started operation, with a link to it. Another toast will report its end. */
export function announce(operation: Operation): void {
	dialogs.followed.add(operationKey(operation));
	toasts.add({
		tone: 'info',
		title: operationTitle(operation),
		text: sentence(operation.steps.map((step) => step.name).join(', ')),
		href: resolve(`/operations/${operation.id}`)
	});
}
