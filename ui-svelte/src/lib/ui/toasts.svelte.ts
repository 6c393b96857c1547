export type ToastTone = 'ok' | 'info' | 'warn' | 'crit';

export type Toast = {
	tone: ToastTone;
	title: string;
	text?: string | undefined;
	/** A link to more information. */
	href?: string | undefined;
	action?: { label: string; run: () => void } | undefined;
	/** When the toast disappears; null: only when it is closed, which is the default for errors. */
	timeoutMs?: number | null | undefined;
};

export type ShownToast = Toast & { id: number };

const TIMEOUT_MS = 6_000;
/** The most toasts to show; the oldest one is removed first. */
const SHOWN_MAX = 3;

export class Toasts {
	list = $state.raw<readonly ShownToast[]>([]);
	/** The open modal dialogs, the topmost last. */
	modals = $state.raw<readonly HTMLElement[]>([]);
	#last = 0;

	/** Shows a toast and returns its id for `remove`. */
	add(toast: Toast): number {
		this.#last += 1;
		this.list = [...this.list, { ...toast, id: this.#last }].slice(-SHOWN_MAX);
		return this.#last;
	}

	remove(id: number): void {
		this.list = this.list.filter((toast) => toast.id !== id);
	}

	timeout(toast: Toast): number | null {
		if (toast.timeoutMs !== undefined) return toast.timeoutMs;
		return toast.tone === 'crit' ? null : TIMEOUT_MS;
	}
}

export const toasts = new Toasts();
