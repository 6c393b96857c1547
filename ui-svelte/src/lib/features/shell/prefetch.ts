// Prefetches the code of the other pages and dialogs. Then they open immediately, even if the server is down.

import { preloadCode } from '$app/navigation';
import { resolve } from '$app/paths';
import { allowedPages } from './pages';

/** A delay for the first page to load its stream and charts. */
const AFTER_MS = 2_000;

/** The components that every page can open. */
export const LAZY = {
	browserAlerts: () => import('$lib/features/incidents/BrowserAlerts.svelte'),
	dialogs: () => import('$lib/features/nodes/OpenDialog.svelte'),
	help: () => import('$lib/features/shortcuts/Help.svelte'),
	quorumLost: () => import('$lib/features/banners/QuorumLost.svelte'),
	palette: () => import('$lib/features/palette/Palette.svelte'),
	signIn: () => import('./SignIn.svelte')
};

const OTHERS = [
	...(['', '/logs'] as const).map((tab) => resolve(`/nodes/any${tab}`)),
	...(['/data/watch', '/reference', '/operations/1'] as const).map((path) => resolve(path))
];

/** Starts the prefetch after a delay. Returns a function that cancels it until then. */
export function prefetch(): () => void {
	const timer = setTimeout(() => void fetchAll(), AFTER_MS);
	return () => clearTimeout(timer);
}

// One after the other: a browser has few connections per host, and requests of the user take precedence.
async function fetchAll(): Promise<void> {
	const routes = [...allowedPages().map(({ href }) => href), ...OTHERS];
	const all = [...Object.values(LAZY), ...routes.map((route) => () => preloadCode(route))];
	for (const part of all) {
		try {
			await part();
		} catch {
			// The chunk is loaded again when it is needed, and an error is shown then.
			return;
		}
	}
}
