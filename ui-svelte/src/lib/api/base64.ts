// Bytes in JSON: text if they are valid UTF-8, otherwise base64. The API and stored drafts use this encoding.

import { asText, toBytes } from '$lib/format/key';
import type { Encoding } from './types';

export function decodeText(text: string, encoding: Encoding | undefined): Uint8Array {
	if (encoding === undefined) return toBytes(text);
	const binary = atob(text);
	const bytes = new Uint8Array(binary.length);
	for (let at = 0; at < binary.length; at++) bytes[at] = binary.charCodeAt(at);
	return bytes;
}

export function encodeText(bytes: Uint8Array): { text: string; encoding: Encoding | undefined } {
	const text = asText(bytes);
	return text === null
		? { text: toBase64(bytes), encoding: 'base64' }
		: { text, encoding: undefined };
}

export function toBase64(bytes: Uint8Array): string {
	// In chunks: the number of arguments of a call is limited.
	const PART = 0x8000;
	let binary = '';
	for (let at = 0; at < bytes.length; at += PART) {
		binary += String.fromCharCode(...bytes.subarray(at, at + PART));
	}
	return btoa(binary);
}
