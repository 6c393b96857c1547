// Commands and code for the first requests to a cluster.

import { ROOT, token } from '$lib/api/credentials';
import { curl } from '$lib/keys/download';

/** What a client needs to know about the cluster. */
type Target = { urls: readonly [string, ...string[]]; needsCa: boolean; needsToken: boolean };

/** The lines of a snippet. `false` is a line that does not apply. */
type Lines = (string | false)[];

const EXPORT_TOKEN = 'export AXON_TOKEN=...   # create a token on the Access page';

const exportCa = (variable: string) => `export ${variable}=ca.pem   # from \`axon-server ca\``;

const quoted = (urls: readonly string[], quote: string) =>
	urls.map((url) => quote + url + quote).join(', ');

const SNIPPETS = {
	curl: ({ urls: [first, second = first], needsCa, needsToken }) => [
		needsCa && exportCa('CURL_CA_BUNDLE'),
		needsToken && EXPORT_TOKEN,
		`${curl()} -X PUT ${first}/v1/kv/greeting -d hello`,
		`${curl()} ${second}/v1/kv/greeting`,
		`${curl()} -N '${first}/v1/watch?prefix=greeting'   # watch for changes`
	],
	axon: ({ urls, needsCa, needsToken }) => [
		`export AXON_ENDPOINTS=${urls.join(',')}`,
		needsCa && exportCa('AXON_CA'),
		needsToken && EXPORT_TOKEN,
		'axon put greeting hello',
		'axon get greeting'
	],
	etcdctl: ({ urls, needsCa, needsToken }) => [
		`export ETCDCTL_ENDPOINTS=${urls.join(',')}`,
		needsCa && exportCa('ETCDCTL_CACERT'),
		needsToken && 'export ETCDCTL_USER=NAME:PASSWORD',
		'etcdctl put greeting hello',
		'etcdctl get greeting'
	],
	Python: ({ urls, needsCa, needsToken }) => [
		'# Copy examples/python/axon.py from the Axon repository into your project.',
		needsCa && `# ${exportCa('AXON_CA')}`,
		needsToken && `# ${EXPORT_TOKEN}`,
		'from axon import Axon',
		'',
		`axon = Axon([${quoted(urls, '"')}])`,
		'axon.put("greeting", "hello")',
		'print(axon.get("greeting"))'
	],
	TypeScript: ({ urls, needsCa, needsToken }) => [
		'// Copy examples/typescript/axon.ts from the Axon repository into your project.',
		needsCa && `// ${exportCa('AXON_CA')}`,
		needsToken && `// ${EXPORT_TOKEN}`,
		"import { Axon } from './axon.ts';",
		'',
		`const axon = new Axon([${quoted(urls, "'")}]);`,
		"await axon.put('greeting', 'hello');",
		"console.log(await axon.get('greeting'));"
	],
	Rust: ({ urls, needsCa, needsToken }) => [
		'// With the Axon repository cloned to ../axon:',
		'// cargo add axon-core --path ../axon/axon-core --no-default-features --features client',
		'// cargo add tokio --features macros,rt-multi-thread',
		needsToken && `// ${EXPORT_TOKEN}`,
		'#[tokio::main]',
		'async fn main() -> Result<(), Box<dyn std::error::Error>> {',
		`    let store = axon_core::Store::connect([${quoted(urls, '"')}])`,
		needsCa && '        .ca(std::fs::read("ca.pem")?) // from `axon-server ca`',
		needsToken && '        .token(std::env::var("AXON_TOKEN")?)',
		'        .await?;',
		'    store.put("greeting", "hello").await?;',
		'    let found = store.get("greeting").await?.ok_or("not found")?;',
		'    println!("{:?}", found.value);',
		'    Ok(())',
		'}'
	]
} satisfies Record<string, (target: Target) => Lines>;

export type Language = keyof typeof SNIPPETS;

// Only curl accepts a URL with a path, such as a proxy's.
const offered: Language[] = ROOT === '' ? (Object.keys(SNIPPETS) as Language[]) : ['curl'];

export const LANGUAGES = offered.map((value) => ({ value, label: value }));

/** Returns code that writes and reads a key through the nodes at `urls`. */
export function snippet(language: Language, urls: Target['urls']): string {
	// A proxy or a service has a certificate of its own.
	const needsCa = urls[0].startsWith('https:') && ROOT === '';
	const lines: Lines = SNIPPETS[language]({ urls, needsCa, needsToken: token.get() !== null });
	return lines.filter((line) => line !== false).join('\n');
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
