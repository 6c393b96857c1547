import { toasts } from './toasts.svelte';

/** Copies a text to the clipboard. Shows a toast and returns false if that fails. */
export async function copyText(text: string | Promise<string>): Promise<boolean> {
	try {
		await navigator.clipboard.writeText(await text);
		return true;
	} catch {
		// Browsers allow the clipboard only with HTTPS or on localhost.
		const reason = 'The browser denied access to the clipboard.';
		toasts.add({ tone: 'crit', title: 'Could not copy', text: reason });
		return false;
	}
}
