import { describe, expect, it } from 'vitest';
import { ApiError } from './client';
import { isConflict, isUnknown, problemText } from './problem';

const error = (code: string, message: string, details: Record<string, unknown> = {}) =>
	new ApiError({ status: 503, code, message, details, outcome: 'unknown' });

describe('problemText', () => {
	it('has the reason in the title, and the message of the server', () => {
		const lost = error('no_quorum', '1 of 3 voters is reachable, 2 are needed');
		expect(problemText(lost, 'Not saved')).toEqual({
			title: 'Not saved: no quorum',
			text: '1 of 3 voters is reachable, 2 are needed.'
		});
		expect(problemText(error('internal', 'Broken!'), 'Not saved')).toEqual({
			title: 'Not saved',
			text: 'Broken!'
		});
	});

	it('names the limit when something is too large', () => {
		const large = error('too_large', 'x', { what: 'value', limit: 1_048_576, got: 2_000_000 });
		expect(problemText(large, 'Not saved').text).toBe(
			'The value has 2,000,000 bytes, over the limit of 1,048,576 bytes (1.0 MB).'
		);
		const line = error('too_large', 'x', { what: 'key', limit: 4_096, line: 7 });
		expect(problemText(line, 'Not imported').text).toContain('The key in line 7 is over the limit');
		const name = error('too_large', 'x', { what: 'cluster_name', limit: 64, got: 200 });
		expect(problemText(name, 'Not saved').text).toContain('The cluster name has 200 bytes');
		const body = error('too_large', 'x', { what: 'body', limit: 1_048_576 });
		expect(problemText(body, 'Not saved').text).toContain(
			'The body is over the limit of 1,048,576 bytes'
		);
	});

	it('names the quota that a write would exceed', () => {
		const text = (details: Record<string, unknown>) =>
			problemText(error('quota_exceeded', 'x', details), 'Not saved').text;
		expect(text({ prefix: '', what: 'bytes', limit: 2 ** 30 })).toContain(
			'The store is limited to 1 GiB.'
		);
		expect(text({ prefix: '/y8=', key_encoding: 'base64', what: 'keys', limit: 1_000 })).toContain(
			'The prefix \\xff/ is limited to 1,000 keys.'
		);
	});

	it('recognizes unknown outcomes and conflicts', () => {
		expect(isUnknown(error('timeout', 'x')) && !isUnknown(new Error('x'))).toBe(true);
		expect(isConflict(error('precondition_failed', 'x'))).toBe(true);
	});
});
