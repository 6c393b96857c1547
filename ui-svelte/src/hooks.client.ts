import type { HandleClientError } from '@sveltejs/kit';
import { serverResponds } from '$lib/api/client';

/** The browsers' error messages when a chunk of the application cannot be loaded. */
const CHUNK_ERROR = /dynamically imported module|module script|preload/i;

/** When the page was last reloaded for this reason. It is not reloaded again within `RELOAD_PAUSE_MS`. */
const RELOADED_AT = 'axon.reloaded-at';
const RELOAD_PAUSE_MS = 10_000;

export const handleError: HandleClientError = async ({ error, event, status, message }) => {
	if (error instanceof Error && CHUNK_ERROR.test(error.message)) {
		// The server was upgraded: a reload gets the new page.
		const last = Number(sessionStorage.getItem(RELOADED_AT));
		if (Date.now() - last > RELOAD_PAUSE_MS && (await serverResponds())) {
			sessionStorage.setItem(RELOADED_AT, String(Date.now()));
			location.assign(event.url);
		}
		return { message: 'Part of this page could not be loaded' };
	}
	// The page shows unknown addresses itself; only errors of the application are logged.
	if (status !== 404) console.error(error);
	return { message };
};
