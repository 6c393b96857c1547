// Incidents and alert settings.

import { request } from './client';
import type { AlertSettings, Incident } from './types';

/** Newest first. */
export const listIncidents = (signal?: AbortSignal) =>
	request<Incident[]>('GET', '/api/v1/incidents', { signal });

export const getAlerts = () => request<AlertSettings>('GET', '/api/v1/alerts');

export const putAlerts = (settings: AlertSettings) =>
	request<AlertSettings>('PUT', '/api/v1/alerts', { json: settings });

/** Sends a test message to the webhook; fails unless it is accepted. */
export const testAlerts = () => request('POST', '/api/v1/alerts/test', { timeoutMs: 15_000 });
