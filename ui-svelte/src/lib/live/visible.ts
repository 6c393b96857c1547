import type { Closable } from '$lib/api/kv';

/** A hidden tab closes its streams after this time: a browser has few connections for all tabs. */
const HIDDEN_MS = 30_000;

/** Keeps a stream open while the tab is visible, and opens it again when the tab is shown again. */
export function whileVisible(start: () => Closable): Closable {
	let running: Closable | null = start();
	let hiding: ReturnType<typeof setTimeout> | undefined;
	const onvisibility = () => {
		clearTimeout(hiding);
		if (!document.hidden) {
			running ??= start();
			return;
		}
		hiding = setTimeout(() => {
			running?.close();
			running = null;
		}, HIDDEN_MS);
	};
	document.addEventListener('visibilitychange', onvisibility);
	return {
		close() {
			document.removeEventListener('visibilitychange', onvisibility);
			clearTimeout(hiding);
			running?.close();
			running = null;
		}
	};
}
