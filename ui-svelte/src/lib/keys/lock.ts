import type { Bytes } from './range';

const decoder = new TextDecoder();

/** Returns the lock or election in whose queue a key is: such a key is `NAME/LEASE` or `NAME/LEASE-RANDOM`. */
export function queueOf(key: Bytes, lease: string | null): Bytes | null {
	const end = key.lastIndexOf(0x2f);
	const [id] = decoder.decode(key.subarray(end + 1)).split('-');
	return end > 0 && id === lease ? key.slice(0, end) : null;
}
