// Commands and code for the first requests to a cluster.

export type Language = 'curl' | 'etcdctl' | 'rust';

export const LANGUAGES: readonly { value: Language; label: string }[] = [
	{ value: 'curl', label: 'curl' },
	{ value: 'etcdctl', label: 'etcdctl' },
	{ value: 'rust', label: 'Rust' }
];

/** Returns code that writes and reads a key through the nodes at `addresses`, all of which serve both. */
export function snippet(language: Language, addresses: readonly string[]): string {
	const [first = '127.0.0.1:9000', second = first] = addresses;
	if (language === 'curl') {
		return [
			`curl -X PUT http://${first}/v1/kv/greeting -d hello`,
			`curl http://${second}/v1/kv/greeting`,
			`curl -N 'http://${first}/v1/watch?prefix=greeting'   # changes, as they happen`
		].join('\n');
	}
	if (language === 'etcdctl') {
		return [
			`export ETCDCTL_ENDPOINTS=${addresses.join(',') || first}`,
			'etcdctl put greeting hello',
			'etcdctl get greeting'
		].join('\n');
	}
	return [
		'// cargo add ureq@3',
		'fn main() -> Result<(), ureq::Error> {',
		`    ureq::put("http://${first}/v1/kv/greeting").send("hello")?;`,
		`    let mut found = ureq::get("http://${second}/v1/kv/greeting").call()?;`,
		'    println!("{}", found.body_mut().read_to_string()?);',
		'    Ok(())',
		'}'
	].join('\n');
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
