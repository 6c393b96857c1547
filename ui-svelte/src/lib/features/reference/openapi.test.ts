import { expect, it } from 'vitest';
import { curl, sections, typeText, type OpenApi } from './openapi';

const document: OpenApi = {
	info: { version: '1' },
	tags: [{ name: 'data', description: 'Keys.' }, { name: 'process' }],
	paths: {
		'/v1/kv/{key}': {
			head: { tags: ['data'] },
			put: {
				tags: ['data'],
				summary: 'Stores the body.',
				parameters: [
					{ name: 'key', in: 'path' },
					{ name: 'X-Request-Id', in: 'header' }
				],
				requestBody: { content: { 'application/octet-stream': {} } },
				responses: { 200: { description: 'Replaced.' }, 401: {}, 412: { $ref: '#/x/412.failed' } }
			}
		},
		'/livez': { get: { tags: ['process'] } }
	},
	components: { responses: { '412.failed': { description: 'It has changed.' } } }
};

it('lists the endpoints by their tags', () => {
	const [data, process] = sections(document);
	expect([data?.endpoints.length, process?.endpoints[0]?.path]).toEqual([1, '/livez']);
	expect(data?.endpoints[0]).toMatchObject({
		id: 'put-v1-kv-key',
		method: 'PUT',
		parameters: [{ name: 'key' }],
		responses: [
			{ status: '200', description: 'Replaced.' },
			{ status: '412', description: 'It has changed.' }
		]
	});
	const put = data?.endpoints[0];
	expect(put && curl(put, 'http://127.0.0.1:9000')).toBe(
		"curl -X PUT 'http://127.0.0.1:9000/v1/kv/KEY' -d 'VALUE'"
	);
});

it('describes the types of parameters', () => {
	const text = (schema: object) => typeText({ name: 'a', in: 'query', schema });
	expect(text({ type: ['integer', 'null'], minimum: 1, maximum: 9 })).toBe('integer, 1 to 9');
	expect(text({ enum: ['local', 'linearizable', null] })).toBe('local | linearizable');
});
