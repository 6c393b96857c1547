// Generated from axon-dashboard/src/wire.rs:
// UPDATE=1 cargo test -p axon-dashboard --lib wire && npm --prefix ui-svelte run format

/**
 * The state of a node. One that no launcher runs is `running`, `unhealthy` or `unreachable`.
 */
export type State =
	| 'stopped'
	| 'starting'
	| 'running'
	| 'unhealthy'
	| 'unreachable'
	| 'crashed'
	| 'stopping'
	| 'decommissioning'
	| 'removed';

/**
 * A node, as `GET /api/v1/nodes` lists it and the stream's `node` event carries it.
 */
export type Node = {
	/**
	 * Its name.
	 */
	id: string;
	/**
	 * Whether the launcher that serves this dashboard runs it, and can start and stop it.
	 */
	managed: boolean;
	node_id: number | null;
	address: string;
	peer_address: string;
	state: State;
	/**
	 * When `state` last changed.
	 */
	since: number;
	desired_running: boolean;
	/**
	 * The current error, if any.
	 */
	error: string | null;
	/**
	 * The last exit, if it was unexpected.
	 */
	exit: Exit | null;
	/**
	 * The number of consecutive unexpected exits.
	 */
	failures: number;
	/**
	 * When a crashed node is restarted; null if it stays down.
	 */
	next_start: number | null;
	/**
	 * Its process id while it runs.
	 */
	pid: number | null;
	/**
	 * When its process was started.
	 */
	started: number | null;
	/**
	 * `voter`, `standby`, `learner` or `none`, according to the most up-to-date node.
	 */
	membership: string | null;
	/**
	 * `leader`, `follower`, `candidate` or `learner`, as the node itself reports.
	 */
	role: string | null;
	/**
	 * Whether it can serve linearizable reads.
	 */
	ready: boolean;
	term: number | null;
	/**
	 * The id of the node that it last voted for.
	 */
	vote: number | null;
	/**
	 * The id of the leader, as this node sees it.
	 */
	leader_seen: number | null;
	/**
	 * The index of its last log entry.
	 */
	last_log: number | null;
	/**
	 * Its commit index.
	 */
	committed: number | null;
	applied: number | null;
	/**
	 * Its match index, as the leader reports.
	 */
	matched: number | null;
	/**
	 * Entries behind the leader, as the leader reports; null without a leader.
	 */
	lag: number | null;
	/**
	 * The log index of its checkpoint.
	 */
	snapshot: number | null;
	/**
	 * The index up to which its log is purged.
	 */
	purged: number | null;
	/**
	 * The time since a quorum acknowledged it, if it is the leader.
	 */
	quorum_ack_age_ms: number | null;
	/**
	 * The round-trip time of the last probe.
	 */
	probe_rtt_ms: number | null;
	/**
	 * The 99th percentile of its recent fsync latencies.
	 */
	sync_p99_ms: number | null;
	/**
	 * CPU usage, as a fraction of one core.
	 */
	cpu: number | null;
	/**
	 * Resident memory, in bytes.
	 */
	rss: number | null;
	/**
	 * The size of its log and its state on disk, in bytes.
	 */
	disk: number | null;
	/**
	 * Free space on its disk, in bytes.
	 */
	disk_free: number | null;
	/**
	 * Whether free space is too low for writes.
	 */
	disk_low: boolean | null;
	version: string | null;
	/**
	 * The version of the service that embeds it, if that states one.
	 */
	service_version: number | null;
};

/**
 * How a process ended.
 */
export type Exit = {
	/**
	 * The exit code, if known.
	 */
	code: number | null;
	/**
	 * The exit as a message.
	 */
	text: string;
	at: number;
	/**
	 * The last lines of its log at that moment.
	 */
	lines: Array<string>;
};

/**
 * The archive, as the node that has seen most of it reports it.
 */
export type Archive = {
	url: string;
	encrypted: boolean;
	/**
	 * The first and the last time of each span that can be restored, oldest first.
	 */
	windows: Array<[number, number]>;
	/**
	 * The age of the oldest entry that is not archived.
	 */
	lag_ms: number;
	/**
	 * When a test restore last succeeded.
	 */
	verified: number | null;
};

/**
 * The cluster, as `GET /api/v1/cluster` and the stream's `cluster` event show it.
 */
export type Cluster = {
	id: string;
	/**
	 * The setting `name`; may be empty.
	 */
	name: string;
	health: 'healthy' | 'degraded' | 'read_only' | 'no_leader' | 'no_quorum';
	/**
	 * A summary: whether it accepts writes, and how many more failures it tolerates.
	 */
	sentence: string;
	/**
	 * When `health` last changed.
	 */
	since: number;
	/**
	 * The highest term known.
	 */
	term: number | null;
	/**
	 * The leader's name.
	 */
	leader: string | null;
	/**
	 * The names of the voters.
	 */
	voters: Array<string>;
	learners: Array<string>;
	/**
	 * The size of a quorum.
	 */
	quorum: number;
	/**
	 * The number of voters that are online.
	 */
	online: number;
	/**
	 * How many more voters may fail before writes stop.
	 */
	failures_tolerated: number;
	/**
	 * What an operator should know, most severe first.
	 */
	findings: Array<{
		kind: string;
		severity: 'info' | 'warning' | 'critical';
		member: string | null;
		text: string;
		remedy: string;
	}>;
	/**
	 * The highest known commit index.
	 */
	committed: number | null;
	/**
	 * Whether the cluster is in a joint configuration.
	 */
	joint: boolean;
	/**
	 * Null if no node reports one.
	 */
	archive: Archive | null;
};

/**
 * The severity of an event or an incident.
 */
export type Severity = 'info' | 'warning' | 'error';

/**
 * An event, as `GET /api/v1/events` lists it.
 */
export type Event = {
	/**
	 * Increases by one, also across restarts of the monitor.
	 */
	id: number;
	t: number;
	severity: Severity;
	/**
	 * Such as `leader_elected`, `crashed`, `started`, `operation`.
	 */
	kind: string;
	/**
	 * The node that it is about.
	 */
	node: string | null;
	term: number | null;
	text: string;
	/**
	 * `launcher`, the name of the reporting node, the user who made the request, or `api` for any
	 * other client.
	 */
	actor: string;
	/**
	 * The id of the operation that it belongs to.
	 */
	operation?: number;
	/**
	 * Whether it records a request. The actor is then the subject of the text.
	 */
	is_request?: boolean;
	/**
	 * With `crashed`: how the process ended.
	 */
	exit?: Exit;
};

/**
 * The progress of an operation or a step.
 */
export type Progress = 'pending' | 'running' | 'done' | 'failed' | 'cancelled';

/**
 * A step of an operation.
 */
export type Step = {
	/**
	 * A description, such as `transfer leadership away from node1`.
	 */
	name: string;
	state: Progress;
	/**
	 * How long it took, or has taken so far.
	 */
	ms: number;
	/**
	 * What the step is waiting for, or its result.
	 */
	note: string | null;
};

/**
 * A long-running action, as `GET /api/v1/operations/{id}` shows it.
 */
export type Operation = {
	id: number;
	/**
	 * `start`, `stop`, `restart`, `kill`, `promote`, `transfer`, `replace`, `decommission`, `add`
	 * or `rolling_restart`.
	 */
	kind: string;
	/**
	 * The node that it is about; null: the whole cluster.
	 */
	node: string | null;
	/**
	 * Who requested it.
	 */
	actor: string;
	/**
	 * Never `pending`.
	 */
	state: Progress;
	steps: Array<Step>;
	started: number;
	ended: number | null;
	/**
	 * Why it failed.
	 */
	error: string | null;
	/**
	 * Whether the current step can be cancelled.
	 */
	can_cancel: boolean;
};

/**
 * What an action would do: the response to `?dry_run=true`.
 */
export type DryRun = {
	allowed: boolean;
	/**
	 * Why it is rejected.
	 */
	reason: string | null;
	warnings: Array<string>;
	/**
	 * The effect on the quorum; null if the voters are unknown.
	 */
	effect: Effect | null;
	/**
	 * The steps that would run.
	 */
	steps: Array<string>;
};

/**
 * The quorum before and after an action. If it takes away a voter that works, voters that are full
 * or behind do not count as online.
 */
export type Effect = {
	voters_before: number;
	online_before: number;
	needed_before: number;
	voters_after: number;
	online_after: number;
	needed_after: number;
	/**
	 * Whether leadership is transferred: away from the node first, or to it by `transfer`.
	 */
	moves_leadership: boolean;
};

/**
 * The metrics of one second: the stream's `tick` event. In `GET /api/v1/metrics`, the averages of
 * an interval, and for each node the highest values.
 */
export type Tick = {
	/**
	 * The end of the second or interval.
	 */
	t: number;
	/**
	 * Reads served per second, over all nodes.
	 */
	reads: number | null;
	/**
	 * Writes acknowledged per second.
	 */
	writes: number | null;
	/**
	 * Requests per second that failed with a 5xx status.
	 */
	errors: number | null;
	/**
	 * Log entries committed per second.
	 */
	commits: number | null;
	/**
	 * The median write latency, in milliseconds. Percentiles are those of the latest 1,000
	 * requests or more, if there were as many in the last minute.
	 */
	write_p50_ms: number | null;
	/**
	 * The 99th percentile of the write latency.
	 */
	write_p99_ms: number | null;
	/**
	 * The average time that a write waited behind other writes.
	 */
	write_queue_ms: number | null;
	/**
	 * The average time that a write waited for the leader's disk.
	 */
	write_disk_ms: number | null;
	/**
	 * The average time that a write waited for a leader, the network or the followers.
	 */
	write_quorum_ms: number | null;
	/**
	 * The average time that a write waited to be applied.
	 */
	write_apply_ms: number | null;
	/**
	 * The 99th percentile of the read latency.
	 */
	read_p99_ms: number | null;
	/**
	 * The metrics of each node.
	 */
	nodes: Array<NodeTick>;
};

/**
 * The metrics of one node in a tick.
 */
export type NodeTick = {
	/**
	 * Its name.
	 */
	id: string;
	/**
	 * Entries behind the leader.
	 */
	lag: number | null;
	/**
	 * CPU usage, as a fraction of one core.
	 */
	cpu: number | null;
	/**
	 * Resident memory, in bytes.
	 */
	rss: number | null;
	/**
	 * The size of its Raft log on disk, in bytes.
	 */
	log_bytes: number | null;
	/**
	 * The size of its log and its state on disk, in bytes.
	 */
	disk: number | null;
	/**
	 * The 99th percentile of its recent fsync latencies.
	 */
	sync_p99_ms: number | null;
	/**
	 * The round-trip time of the last probe.
	 */
	probe_rtt_ms: number | null;
};

/**
 * The metrics history: the response of `GET /api/v1/metrics`.
 */
export type MetricsPage = {
	/**
	 * The length of an interval.
	 */
	interval_ms: number;
	/**
	 * The intervals, oldest first; the last one is incomplete.
	 */
	ticks: Array<Tick>;
};

/**
 * A period in which the cluster or a node needed attention, as `GET /api/v1/incidents` lists it.
 */
export type Incident = {
	/**
	 * Later incidents have higher ids. Each monitor has its own id for the same incident.
	 */
	id: number;
	/**
	 * The kind of its finding, such as `no_quorum` or `member_unreachable`.
	 */
	kind: string;
	/**
	 * Whether the cluster took no writes.
	 */
	outage: boolean;
	/**
	 * Whether the node that took it for an outage was only cut off from the others. It is removed
	 * once its end was announced.
	 */
	refuted: boolean;
	/**
	 * The highest severity that it reached.
	 */
	severity: Severity;
	/**
	 * The node that it is about; null: the cluster.
	 */
	node: string | null;
	started: number;
	/**
	 * When it was resolved; null while it is ongoing.
	 */
	ended: number | null;
	/**
	 * Why the incident began, in one sentence.
	 */
	cause: string;
	/**
	 * A lower bound on the requests that failed during an outage, because only the nodes that
	 * respond can count them. Null if none were counted.
	 */
	failed_requests: number | null;
	/**
	 * The suggested next step; null once it has ended.
	 */
	next_step: string | null;
	/**
	 * The last alert about it that any monitor has sent.
	 */
	alerted: Alert | null;
};

/**
 * An alert about an incident.
 */
export type Alert = 'firing' | 'resolved';

/**
 * The settings of alerts: `/api/v1/alerts`.
 */
export type AlertSettings = {
	/**
	 * Receives a message when an incident begins or ends; null disables it.
	 */
	webhook: Webhook | null;
};

/**
 * Where alerts are sent.
 */
export type Webhook = {
	/**
	 * An `http` or `https` URL.
	 */
	url: string;
	format: WebhookFormat;
	/**
	 * Further request headers, such as `Authorization`.
	 */
	headers: Record<string, string>;
};

/**
 * The body of an alert.
 */
export type WebhookFormat = 'json' | 'slack' | 'alertmanager';

/**
 * The first message of a stream: the whole current state.
 */
export type Snapshot = {
	/**
	 * Identifies this run of the monitor; ids of messages are `<epoch>-<seq>`.
	 */
	epoch: number;
	/**
	 * The number of the last message before this one.
	 */
	seq: number;
	/**
	 * The monitor's time.
	 */
	now: number;
	/**
	 * The node that serves the dashboard; null: the launcher.
	 */
	served_by: string | null;
	/**
	 * The monitor's version, so that a page can detect an upgrade.
	 */
	version: string;
	cluster: Cluster;
	nodes: Array<Node>;
	/**
	 * The running and the recently finished operations.
	 */
	operations: Array<Operation>;
	/**
	 * The latest 100 events.
	 */
	events: Array<Event>;
	/**
	 * The ongoing incidents, newest first.
	 */
	incidents: Array<Incident>;
	/**
	 * Up to 15 minutes of ticks, oldest first.
	 */
	ticks: Array<Tick>;
};
