// The label, group and icon of each kind of event. Kinds that are not in the table, from a newer
// server, get a label derived from their name.
import type { Event, Operation, Severity } from '$lib/api/types';
import { sentence } from '$lib/format/sentence';
import type { Icon, Tone } from '$lib/ui/types';
import Ban from '@lucide/svelte/icons/ban';
import CircleCheck from '@lucide/svelte/icons/circle-check';
import Clock from '@lucide/svelte/icons/clock';
import Crown from '@lucide/svelte/icons/crown';
import HardDrive from '@lucide/svelte/icons/hard-drive';
import HeartCrack from '@lucide/svelte/icons/heart-crack';
import ListChecks from '@lucide/svelte/icons/list-checks';
import LogIn from '@lucide/svelte/icons/log-in';
import LogOut from '@lucide/svelte/icons/log-out';
import OctagonAlert from '@lucide/svelte/icons/octagon-alert';
import OctagonX from '@lucide/svelte/icons/octagon-x';
import Play from '@lucide/svelte/icons/play';
import Plug from '@lucide/svelte/icons/plug';
import Plus from '@lucide/svelte/icons/plus';
import RotateCw from '@lucide/svelte/icons/rotate-cw';
import ShieldAlert from '@lucide/svelte/icons/shield-alert';
import Square from '@lucide/svelte/icons/square';
import Trash2 from '@lucide/svelte/icons/trash-2';
import Unplug from '@lucide/svelte/icons/unplug';
import Vote from '@lucide/svelte/icons/vote';
import Zap from '@lucide/svelte/icons/zap';

export const GROUPS = ['Leadership', 'Membership', 'Processes', 'Storage', 'Requests'] as const;
export type Group = (typeof GROUPS)[number];

interface Look {
	label: string;
	group: Group;
	icon: Icon;
	/** The color for severity info; warnings and errors have their own. */
	tone?: Tone;
}

const KINDS: Record<string, Look> = {
	leader_elected: { label: 'Leader elected', group: 'Leadership', icon: Crown, tone: 'accent' },
	election_started: { label: 'Election started', group: 'Leadership', icon: Vote },
	leadership_lost: { label: 'Leadership lost', group: 'Leadership', icon: Ban },
	leadership_handed_over: {
		label: 'Leadership transferred',
		group: 'Leadership',
		icon: Crown
	},
	quorum_lost: { label: 'Quorum lost', group: 'Leadership', icon: OctagonX },
	quorum_back: { label: 'Quorum restored', group: 'Leadership', icon: CircleCheck, tone: 'ok' },

	node_unreachable: { label: 'Node unreachable', group: 'Membership', icon: Unplug },
	node_back: { label: 'Node reachable', group: 'Membership', icon: Plug, tone: 'ok' },
	clock_skew: { label: 'Clock skew', group: 'Membership', icon: Clock },
	clock_back: { label: 'Clock in sync', group: 'Membership', icon: Clock, tone: 'ok' },
	joined: { label: 'Joined', group: 'Membership', icon: LogIn, tone: 'learn' },
	promoted: { label: 'Promoted', group: 'Membership', icon: LogIn, tone: 'learn' },
	demoted: { label: 'Demoted', group: 'Membership', icon: LogOut },
	membership_adjusted: { label: 'Membership adjusted', group: 'Membership', icon: LogIn },
	removed: { label: 'Removed', group: 'Membership', icon: LogOut },
	moved: { label: 'Address changed', group: 'Membership', icon: LogIn },
	duplicate_identity: { label: 'Duplicate identity', group: 'Membership', icon: ShieldAlert },
	decommissioned: { label: 'Decommissioned', group: 'Membership', icon: Trash2 },

	started: { label: 'Started', group: 'Processes', icon: Play },
	stopped: { label: 'Stopped', group: 'Processes', icon: Square },
	crashed: { label: 'Crashed', group: 'Processes', icon: OctagonAlert },
	unhealthy: { label: 'Not responding', group: 'Processes', icon: HeartCrack },
	answers_again: { label: 'Responding again', group: 'Processes', icon: CircleCheck, tone: 'ok' },
	adopted: { label: 'Adopted', group: 'Processes', icon: Plug },
	disowned: { label: 'Disowned', group: 'Processes', icon: Unplug },
	lease_lost: { label: 'Lease lost', group: 'Processes', icon: Clock },
	lease_expired: { label: 'Lease expired', group: 'Processes', icon: Clock },

	snapshot_sent: { label: 'Snapshot sent', group: 'Storage', icon: HardDrive },
	snapshot_installed: { label: 'Snapshot installed', group: 'Storage', icon: HardDrive },
	purged: { label: 'Log purged', group: 'Storage', icon: HardDrive },
	history_shortened: { label: 'History shortened', group: 'Storage', icon: HardDrive },
	disk_low: { label: 'Disk space low', group: 'Storage', icon: HardDrive },
	disk_back: { label: 'Disk recovered', group: 'Storage', icon: HardDrive, tone: 'ok' },
	disk_slow: { label: 'Slow disk', group: 'Storage', icon: HardDrive },
	scrubbed: { label: 'Scrub completed', group: 'Storage', icon: CircleCheck },
	state_differs: { label: 'State hash mismatch', group: 'Storage', icon: ShieldAlert },
	quarantined: { label: 'Quarantined', group: 'Storage', icon: OctagonX },

	start: { label: 'Start requested', group: 'Requests', icon: Play },
	stop: { label: 'Stop requested', group: 'Requests', icon: Square },
	restart: { label: 'Restart requested', group: 'Requests', icon: RotateCw },
	kill: { label: 'Kill requested', group: 'Requests', icon: Zap },
	add: { label: 'Add requested', group: 'Requests', icon: Plus },
	promote: { label: 'Promotion requested', group: 'Requests', icon: LogIn },
	transfer: { label: 'Transfer requested', group: 'Requests', icon: Crown },
	replace: { label: 'Replacement requested', group: 'Requests', icon: RotateCw },
	decommission: { label: 'Decommission requested', group: 'Requests', icon: Trash2 },
	rolling_restart: { label: 'Rolling restart', group: 'Requests', icon: RotateCw },
	settings_changed: { label: 'Settings changed', group: 'Requests', icon: ListChecks },
	alert_failed: { label: 'Alert failed', group: 'Requests', icon: OctagonAlert },
	incident: { label: 'Incident', group: 'Requests', icon: CircleCheck },
	operation: { label: 'Operation', group: 'Requests', icon: ListChecks }
};

/** The known kinds by group, in display order. */
export const kindsByGroup: { group: Group; kinds: string[] }[] = GROUPS.map((group) => ({
	group,
	kinds: Object.keys(KINDS).filter((kind) => KINDS[kind]?.group === group)
}));

export function kindIcon(kind: string): Icon {
	return KINDS[kind]?.icon ?? ListChecks;
}

/** Returns the label of a kind. An unknown kind is its own name with spaces. */
export function kindLabel(kind: string): string {
	return KINDS[kind]?.label ?? sentence(kind.replaceAll('_', ' '));
}

export function eventTone(kind: string, severity: Severity): Tone {
	if (severity === 'error') return 'crit';
	if (severity === 'warning') return 'warn';
	return KINDS[kind]?.tone ?? 'muted';
}

export const severityLabel: Record<Severity, string> = {
	info: 'Info',
	warning: 'Warning',
	error: 'Error'
};

/** Names the actor of an event, for use within a sentence. */
export function actorText({ actor }: Pick<Event, 'actor'>): string {
	if (actor === 'api') return 'an operator';
	return actor === 'launcher' ? 'the launcher' : actor;
}

/** Returns the text of an event. `asked to stop node2` gets its actor as the subject. */
export function eventText(event: Pick<Event, 'text' | 'actor' | 'is_request'>): string {
	const text = event.is_request ? `${actorText(event)} ${event.text}` : event.text;
	// Names of nodes are not capitalized.
	return /^(an|the|operation) /.test(text) ? sentence(text) : text;
}

/** Whether the row of an event shows `text`, ignoring case. */
export function mentions(event: Event, text: string): boolean {
	const { kind, severity, node } = event;
	const shown = [eventText(event), severityLabel[severity], kindLabel(kind), kind, node];
	return [...shown, `by ${actorText(event)}`]
		.join(' · ')
		.toLowerCase()
		.includes(text.toLowerCase());
}

/** Whether the text does not name the actor. */
export function lacksActor(event: Pick<Event, 'actor' | 'node' | 'is_request'>): boolean {
	return event.actor !== event.node && !event.is_request;
}

/** The times of an event and of its operation may differ slightly. */
const SAME_MS = 2_000;

/**
 * Returns the operation that an event belongs to. The numbers of operations restart at 1 with the
 * launcher, so the operation must also have been running at that time.
 */
export function operationOf(
	event: Pick<Event, 'operation' | 't'>,
	operations: readonly Operation[]
): Operation | null {
	const operation = operations.find(({ id }) => id === event.operation);
	if (!operation) return null;
	const hadStarted = operation.started - SAME_MS <= event.t;
	const ended = operation.ended !== null && operation.ended + SAME_MS < event.t;
	return hadStarted && !ended ? operation : null;
}
