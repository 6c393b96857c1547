/** File names and commands for exported data. */
import { percentEncode, url } from '$lib/api/client';
import { token } from '$lib/api/credentials';
import { display } from '$lib/format/key';

/** Returns the start of a curl command, with the token of the user in a variable. */
export const curl = () => (token.get() === null ? 'curl' : 'curl --oauth2-bearer "$AXON_TOKEN"');

/** Returns a curl command that reads the key, by default at the latest revision. */
export function curlOf(key: Uint8Array, revision: number | null, origin = location.origin): string {
	// Without this option curl removes `.` and `..` from the path.
	return `${curl()} --path-as-is '${origin}${url(`/v1/kv/${percentEncode(key)}`, { revision })}'`;
}

/** Returns a safe file name for the value of `key`. */
export function fileName(key: Uint8Array): string {
	const { text } = display(key);
	const last = text.slice(text.slice(0, -1).lastIndexOf('/') + 1);
	const plain = last
		.replace(/[^A-Za-z0-9._-]+/g, '_')
		.replace(/^\.+/, '_')
		.slice(0, 80);
	return plain === '' || plain === '_' ? 'value' : plain;
}

/** Returns a file name for the keys of a prefix. */
export function exportName(prefix: Uint8Array): string {
	return `axon-${prefix.length === 0 ? 'all' : fileName(prefix)}.jsonl`;
}
