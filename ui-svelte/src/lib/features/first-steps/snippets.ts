// Commands and code for the first requests to a cluster.

import { ROOT, token } from '$lib/api/credentials';
import { curl } from '$lib/keys/download';

export type Language = 'curl' | 'etcdctl' | 'rust';

export const LANGUAGES: readonly { value: Language; label: string }[] = [
	{ value: 'curl', label: 'curl' },
	// gRPC cannot be served below a path.
	...(ROOT === '' ? [{ value: 'etcdctl' as const, label: 'etcdctl' }] : []),
	{ value: 'rust', label: 'Rust' }
];

/** Returns code that writes and reads a key through the nodes at `urls`, all of which serve both. */
export function snippet(language: Language, urls: readonly [string, ...string[]]): string {
	const [first, second = first] = urls;
	// A proxy or a service has a certificate of its own.
	const tls = first.startsWith('https:') && ROOT === '';
	const signedIn = token.get() !== null;
	const header = signedIn ? '.header("authorization", &bearer)' : '';
	const lines = {
		curl: [
			tls && 'export CURL_CA_BUNDLE=ca.pem   # from `axon-server ca`',
			signedIn && 'export AXON_TOKEN=...          # from the page Access',
			`${curl()} -X PUT ${first}/v1/kv/greeting -d hello`,
			`${curl()} ${second}/v1/kv/greeting`,
			`${curl()} -N '${first}/v1/watch?prefix=greeting'   # changes, as they happen`
		],
		etcdctl: [
			`export ETCDCTL_ENDPOINTS=${urls.join(',')}`,
			tls && 'export ETCDCTL_CACERT=ca.pem   # from `axon-server ca`',
			signedIn && 'export ETCDCTL_USER=NAME:PASSWORD',
			'etcdctl put greeting hello',
			'etcdctl get greeting'
		],
		rust: [
			'// cargo add ureq@3',
			'fn main() -> Result<(), ureq::Error> {',
			signedIn && '    let bearer = format!("Bearer {}", std::env::var("AXON_TOKEN").unwrap());',
			`    ureq::put("${first}/v1/kv/greeting")${header}.send("hello")?;`,
			`    let mut found = ureq::get("${second}/v1/kv/greeting")${header}.call()?;`,
			'    println!("{}", found.body_mut().read_to_string()?);',
			'    Ok(())',
			'}'
		]
	};
	return lines[language].filter(Boolean).join('\n');
}

/** Sample data. */
export const SAMPLE: readonly (readonly [key: string, value: unknown])[] = [
	[
		'sample/config/production/checkout/limits',
		{ max_items: 50, max_total: 10_000, currency: 'EUR' }
	],
	['sample/config/production/checkout/retries', { attempts: 3, timeout_ms: 800 }],
	['sample/config/production/search/limits', { max_items: 200 }],
	['sample/config/staging/checkout/limits', { max_items: 5, max_total: 100, currency: 'EUR' }],
	['sample/flags/dark_mode', true],
	['sample/flags/new_checkout', { enabled: true, percent: 25 }],
	['sample/users/1', { name: 'Ada', roles: ['admin'] }],
	['sample/users/2', { name: 'Grace', roles: ['editor', 'reviewer'] }],
	['sample/users/3', { name: 'Edsger', roles: [] }]
];
