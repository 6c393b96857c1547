// Reads the nodes' OpenAPI document, as far as the reference shows it. Pure functions.

import { curl as command } from '$lib/keys/download';

export interface Parameter {
	name: string;
	in: string;
	description?: string;
	required?: boolean;
	schema?: Schema;
}

interface Schema {
	type?: string | string[];
	enum?: unknown[];
	minimum?: number;
	maximum?: number;
}

interface Response {
	$ref?: string;
	description?: string;
}

interface Operation {
	tags?: string[];
	summary?: string;
	description?: string;
	parameters?: Parameter[];
	requestBody?: { description?: string; content?: Record<string, { example?: unknown }> };
	responses?: Record<string, Response>;
}

export interface OpenApi {
	info: { version: string };
	tags?: { name: string; description?: string }[];
	paths: Record<string, Record<string, Operation>>;
	components?: { responses?: Record<string, Response> };
}

export interface Endpoint {
	id: string;
	method: string;
	path: string;
	summary: string;
	description: string;
	parameters: Parameter[];
	/** A request body; null: there is none. */
	body: { description: string; types: string[] } | null;
	responses: { status: string; description: string }[];
}

export interface Section {
	name: string;
	description: string;
	endpoints: Endpoint[];
}

const METHODS = ['get', 'put', 'post', 'delete'];

/** The status codes that every endpoint can return are left out of the lists. */
const COMMON = new Set(['401', '403', '406', '408', '414', '431']);

/** Returns the endpoints by tag, in the order of the document. */
export function sections({ tags = [], paths, components }: OpenApi): Section[] {
	const described = (response: Response): string => {
		const name = response.$ref?.split('/').at(-1) ?? '';
		return response.description ?? components?.responses?.[name]?.description ?? name;
	};
	function endpoint(method: string, path: string, operation: Operation): Endpoint {
		const { summary = '', description = '', parameters = [], requestBody, responses } = operation;
		return {
			id: `${method}-${path.replace(/[^a-z0-9]+/gi, '-').replace(/^-|-$/g, '')}`,
			method: method.toUpperCase(),
			path,
			summary,
			description,
			parameters: parameters.filter(({ name }) => name !== 'X-Request-Id'),
			body: requestBody
				? {
						description: requestBody.description ?? '',
						types: Object.keys(requestBody.content ?? {})
					}
				: null,
			responses: Object.entries(responses ?? {})
				.filter(([status]) => !COMMON.has(status))
				.map(([status, response]) => ({ status, description: described(response) }))
		};
	}
	const all = Object.entries(paths).flatMap(([path, operations]) =>
		METHODS.flatMap((method) => {
			const operation = operations[method];
			return operation ? [{ tag: operation.tags?.[0], ...endpoint(method, path, operation) }] : [];
		})
	);
	return tags.map(({ name, description = '' }) => ({
		name,
		description,
		endpoints: all.filter(({ tag }) => tag === name)
	}));
}

/** Describes the type of a parameter: `number, 1 to 10000`. */
export function typeText({ schema }: Parameter): string {
	if (!schema) return '';
	if (schema.enum) return schema.enum.filter((value) => value !== null).join(' | ');
	const types = [schema.type ?? []].flat().filter((type) => type !== 'null');
	const { minimum, maximum } = schema;
	const range = maximum === undefined ? '' : `, ${String(minimum ?? 0)} to ${String(maximum)}`;
	return `${types.join(' or ')}${range}`;
}

/** Returns a command that calls an endpoint, with names in capitals to fill in. */
export function curl({ method, path, body }: Endpoint, address: string): string {
	const url = `${address}${path.replace(/\{(\w+)\}/g, (_, name: string) => name.toUpperCase())}`;
	const isJson = body?.types[0] === 'application/json';
	return [
		command(),
		...(method === 'GET' ? [] : ['-X', method]),
		`'${url}'`,
		...(body ? (isJson ? ["-H 'content-type: application/json'", "-d '{…}'"] : ["-d 'VALUE'"]) : [])
	].join(' ');
}
