// Who is signed in, and what they may do.

import { untrack } from 'svelte';
import type { Me, Permission } from '$lib/api/access';
import { ApiError, messageOf, onDenied } from '$lib/api/client';
import { ROOT, token, TOKEN_ENTRY } from '$lib/api/credentials';
import { login, logout, me } from '$lib/api/session';
import { startsWith, type Bytes } from '$lib/keys/range';
import { Action } from './action.svelte';
import { covers, keysOf, type Keys } from './permissions';
import { userData } from './user-data';

export const ALL_KEYS: Keys = { prefix: new Uint8Array() };

/** How soon the page follows new permissions, or a new name of the cluster. */
const REFRESH_MS = 3_000;
/** Each request prolongs the login, so a page that nobody has touched for this long stops asking. */
const UNATTENDED_MS = 600_000;
const INPUT_EVENTS = ['pointermove', 'pointerdown', 'keydown'];
const SIGN_OUT = { subject: 'You', verb: 'signed out', plural: true };
/** Enough to distinguish clusters. */
const SHORT_ID_LENGTH = 8;

class Session {
	/** Null: not known yet. It stays when the session expires, and so does what the user has typed. */
	me = $state.raw<Me | null>(null);
	signInNeeded = $state(false);
	/** Why the user is not known yet. */
	error = $state<string | null>(null);
	/** Counts the sign-ins and the changes of permissions. */
	#renewals = $state(0);
	#loading: Promise<void> | null = null;
	/** Whether a load was requested after the last request was sent, whose response may be too old. */
	#isOutdated = false;

	/** Loads the user, and keeps that up to date until the returned function is called. */
	start(): () => void {
		void this.#load();

		let lastInput = performance.now();
		const oninput = () => (lastInput = performance.now());
		for (const type of INPUT_EVENTS) addEventListener(type, oninput, { capture: true });

		const isUnattended = () => this.me !== null && performance.now() - lastInput > UNATTENDED_MS;
		const isIdle = () =>
			document.hidden || isUnattended() || this.signInNeeded || this.#loading !== null;
		const polling = setInterval(() => isIdle() || this.refresh(), REFRESH_MS);
		const stop = onDenied(() => this.refresh());

		const onstorage = ({ key }: StorageEvent) => {
			if (key === TOKEN_ENTRY || userData.isSignedOut()) this.refresh();
		};
		const onvisibility = () => document.hidden || this.refresh();
		addEventListener('storage', onstorage);
		document.addEventListener('visibilitychange', onvisibility);

		return () => {
			clearInterval(polling);
			stop();
			for (const type of INPUT_EVENTS) removeEventListener(type, oninput, { capture: true });
			removeEventListener('storage', onstorage);
			document.removeEventListener('visibilitychange', onvisibility);
		};
	}

	/** Loads the user and the cluster's name again, or follows another tab that has signed out. */
	refresh(): void {
		if (!userData.isSignedOut()) return void this.#load();

		// The shared token may already be that of the next user.
		token.clear('this');
		this.#leave();
	}

	/** Calls `reload` after each sign-in or change of permissions, while the calling component is mounted. */
	onRenewal(reload: () => void): void {
		const first = untrack(() => this.#renewals);
		$effect(() => {
			if (this.#renewals !== first) untrack(reload);
		});
	}

	/** The cluster's name, or else the start of its ID, or else the host. */
	get clusterName(): string {
		const cluster = this.me?.cluster;
		return cluster?.name || cluster?.id.slice(0, SHORT_ID_LENGTH) || location.host + ROOT;
	}

	/** Whether the user has a permission; for `read` and `write`, for all of `keys`, or else for any key. */
	may(allow: Permission['allow'], keys?: Keys): boolean {
		if (this.me?.unrestricted) return true;
		const granted = this.#granted(allow);
		if (keys !== undefined) return covers(granted, keys);
		return granted.length > 0 || (allow === 'monitor' && this.may('operator'));
	}

	/** The keys and prefixes of the user's permissions to read. */
	get readable(): Keys[] {
		return this.#granted('read').flatMap((permission) => keysOf(permission) ?? []);
	}

	/** Returns `prefix` if the user may read it, or else the outermost prefixes below it that they may read. */
	readableIn(prefix: Bytes): Bytes[] {
		if (this.may('read', { prefix })) return [prefix];
		const found: Bytes[] = [];
		const all = this.readable.flatMap((keys) => ('prefix' in keys ? [keys.prefix] : []));
		for (const one of all.sort((a, b) => a.length - b.length)) {
			if (startsWith(one, prefix) && !found.some((outer) => startsWith(one, outer)))
				found.push(one);
		}
		return found;
	}

	/** Whether there is a token to sign out of. */
	get hasToken(): boolean {
		return this.me !== null && token.get() !== null;
	}

	async signIn(user: string, password: string): Promise<void> {
		// An expired token would be rejected first.
		token.clear();
		token.set((await login(user, password)).token, 'login');
		this.#accept(await me());
	}

	async useToken(pasted: string): Promise<void> {
		token.set(pasted, 'pasted');
		try {
			this.#accept(await me());
		} catch (error) {
			token.clear();
			throw error;
		}
	}

	async signOut(): Promise<void> {
		const revoke = async () => {
			try {
				if (token.isLoginToken()) await logout();
			} catch (error) {
				const hasEnded = error instanceof ApiError && error.status === 401;
				if (!hasEnded) throw error;
			}
		};

		// Without a quorum the session stays valid. The token is needed to revoke it later.
		if (!(await new Action().run(SIGN_OUT, revoke))) return;

		token.clear();
		userData.signOut();
		this.#leave();
	}

	/** Discards what the user has loaded and typed, so that the next one does not see it. */
	#leave(): void {
		userData.close();
		location.reload();
	}

	#granted(allow: Permission['allow']): Permission[] {
		return this.me?.permissions.filter((permission) => permission.allow === allow) ?? [];
	}

	#accept(found: Me): void {
		if (this.me === null) userData.open(found.user);
		else if (this.me.user !== found.user) return this.#leave();

		const differs = (ours: unknown, theirs: unknown) =>
			JSON.stringify(ours) !== JSON.stringify(theirs);
		if (this.signInNeeded || differs(this.me?.permissions, found.permissions)) this.#renewals += 1;
		if (differs(this.me, found)) this.me = found;
		[this.signInNeeded, this.error] = [false, null];
	}

	async #load(): Promise<void> {
		this.#isOutdated = true;
		this.#loading ??= this.#read().finally(() => (this.#loading = null));
		return this.#loading;
	}

	async #read(): Promise<void> {
		const sent = token.get();
		this.#isOutdated = false;

		try {
			this.#accept(await me());
		} catch (error) {
			// A sign-in or a new password has replaced the token in the meantime.
			if (token.get() !== sent) return this.#read();

			if (error instanceof ApiError && error.status === 401) {
				[this.signInNeeded, this.error] = [true, null];
			} else if (this.me === null) this.error = messageOf(error);

			// A denied request itself asks for a load, so repeating it would never end.
			return;
		}

		if (this.#isOutdated) await this.#read();
	}
}

export const session = new Session();
