// Users, roles and tokens of the cluster. Times are in milliseconds since 1970.

import { request } from './client';
import { replace, type Replaced } from './condition';
import type { Encoding } from './types';

export type Permission = {
	allow: 'read' | 'write' | 'monitor' | 'operator' | 'admin';
	key?: string;
	prefix?: string;
	start?: string;
	end?: string;
	key_encoding?: Encoding;
};
export type Me = {
	user: string | null;
	unrestricted: boolean;
	/** Whether the cluster has users and checks their permissions. */
	enforced: boolean;
	permissions: Permission[];
	cluster: { id: string; name: string | null };
};
export type User = { name: string; roles: string[]; has_password: boolean; etag: string };
export type Role = { name: string; permissions: Permission[]; etag: string };
export type Token = {
	user: string;
	name: string | null;
	created: number;
	expires: number | null;
	used: number | null;
};
export type NewToken = { token: string; expires: number };
/** `host` is null if the invitation is for the address from which it is used. */
export type Invitation = { id: string; host: string | null; expires: number };
export type NewInvitation = NewToken & { id: string };

const named = (kind: 'users' | 'roles', name: string) => `/v1/${kind}/${encodeURIComponent(name)}`;

/** `enforced` is false while permissions are off, as before `etcdctl auth enable`. */
export const listUsers = () => request<{ users: User[]; enforced?: boolean }>('GET', '/v1/users');

export const putUser = (
	replaced: Replaced,
	name: string,
	change: { password?: string; roles?: string[] }
) =>
	replace('user', replaced, (headers) =>
		request('PUT', named('users', name), { json: change, headers })
	);

/** Revokes all login tokens of the user who is signed in, and returns a new one. */
export const changePassword = (current: string, password: string) =>
	request<NewToken>('PUT', '/v1/me/password', {
		json: { current_password: current, password },
		// A password check may be queued for 15 s.
		timeoutMs: 20_000
	});

export const deleteUser = (name: string) => request<unknown>('DELETE', named('users', name));

export const listRoles = async () => (await request<{ roles: Role[] }>('GET', '/v1/roles')).roles;

export const putRole = (replaced: Replaced, name: string, permissions: Permission[]) =>
	replace('role', replaced, (headers) =>
		request('PUT', named('roles', name), { json: { permissions }, headers })
	);

export const deleteRole = (name: string) => request<unknown>('DELETE', named('roles', name));

/** The tokens of the user who is signed in, or those of all users. */
export async function listTokens(whose: 'own' | 'all'): Promise<Token[]> {
	const query = { user: whose === 'all' ? '*' : null };
	return (await request<{ tokens: Token[] }>('GET', '/v1/tokens', { query })).tokens;
}

export const createToken = (json: { user: string; name: string; expires_in_days: number }) =>
	request<NewToken>('POST', '/v1/tokens', { json });

/** Replaces a token by one for as many days. The previous one stays valid for an hour. */
export const rotateToken = ({ user, name }: { user: string; name: string }) =>
	request<NewToken>('POST', '/v1/tokens', { json: { user, name, rotate: true } });

export const deleteToken = ({ user, name }: { user: string; name: string }) =>
	request<unknown>('DELETE', `/v1/tokens/${encodeURIComponent(user)}/${encodeURIComponent(name)}`);

/** The invitations that can still be used, and the IDs of nodes that have used one but not joined. */
export const listInvitations = () =>
	request<{ invitations: Invitation[]; joining: number[] }>('GET', '/v1/invitations');

export const revokeAdmission = (id: number) => request<unknown>('DELETE', `/v1/members/${id}`);

export const createInvitation = () => request<NewInvitation>('POST', '/v1/invitations');

export const revokeInvitation = (id: string) => request<unknown>('DELETE', `/v1/invitations/${id}`);
