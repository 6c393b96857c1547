// Prints the keys below config/, and then each change, until it is interrupted.

import { EventSource } from 'eventsource';
import { credentials, nextNode, nodes } from './axon';

const path = '/v1/watch?prefix=config/&initial=true';

// It reconnects by itself, and resumes after the last event. This `fetch` chooses the node.
const watch = new EventSource(nodes[0] + path, {
	fetch: (_, init) =>
		fetch(nodes[0] + path, { ...init, headers: { ...init.headers, ...credentials } })
});

watch.addEventListener('change', (event) => {
	for (const change of JSON.parse(event.data).changes) {
		console.log(change.type, change.key, change.value ?? '');
	}
});

watch.addEventListener('resync', () => {
	console.error('changes were missed: start again');
	process.exit(1);
});

watch.addEventListener('error', (event) => {
	// Axon's own `error` event says why the stream ends. That of the connection follows.
	if ('data' in event) return console.error(JSON.parse(String(event.data)).code);

	if (watch.readyState === EventSource.CLOSED) {
		console.error(`the watch was rejected: ${event.message}`);
		process.exit(1);
	}
	nextNode();
});
