import { describe, expect, it } from 'vitest';
import { ApiError } from '$lib/api/client';
import type { Settings } from '$lib/api/settings';
import { fieldErrorOf, historyCuts, readForm, toForm } from './form';

const SAVED: Settings = {
	name: '',
	key_bytes_max: 4_097,
	value_bytes_max: 2 ** 20,
	history_bytes: 2 ** 30,
	history_age_seconds: 86_400,
	idempotency_bytes: 2 ** 64,
	leases_per_user: 100_000,
	archive_expected: true,
	archive_retention_seconds: 604_800,
	voters: 3
};

const rejection = (details: Record<string, string>) =>
	new ApiError({ status: 400, code: 'bad_request', message: '', details });

describe('the form of the settings', () => {
	it('changes only the settings that have another value', () => {
		const form = toForm(SAVED);
		expect(readForm(form, SAVED)).toEqual({ change: {}, errors: {} });

		form.history_age_seconds = '24h';
		form.value_bytes_max = '2 MiB';
		form.archive_expected = false;
		const { change } = readForm(form, SAVED);
		expect(change).toEqual({ value_bytes_max: 2 ** 21, archive_expected: false });
	});

	it('reports a text that is not a quantity', () => {
		const { errors } = readForm({ ...toForm(SAVED), history_bytes: '' }, SAVED);
		expect(Object.keys(errors)).toEqual(['history_bytes']);
	});

	it('lists only the limits of the history that are lowered', () => {
		const change = { history_age_seconds: 0, history_bytes: 2 ** 31, value_bytes_max: 1 };
		expect(historyCuts(change, SAVED)).toEqual(['History age: from 1 d to 0']);
	});

	it('assigns an error of the server to the field that it names', () => {
		const details = { setting: 'leases_per_user', rule: 'must be at least 1' };
		expect(fieldErrorOf(rejection(details))).toEqual({
			leases_per_user: 'Must be at least 1.'
		});
		expect(fieldErrorOf(rejection({ what: 'quotas' }))).toBeNull();
	});
});
