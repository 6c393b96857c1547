// Signing in and out. Every page loads this module; only the page Access loads `access.ts`.

import type { Me, NewToken } from './access';
import { request } from './client';

export const me = () => request<Me>('GET', '/v1/me');

/** A password check may be queued for 15 s. */
export const login = (user: string, password: string) =>
	request<NewToken>('POST', '/v1/login', { json: { user, password }, timeoutMs: 20_000 });

export const logout = () => request<unknown>('POST', '/v1/logout');
