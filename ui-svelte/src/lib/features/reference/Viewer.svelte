<script lang="ts">
	// An OpenAPI document in RapiDoc, which must be loaded. It sends no requests: they would change
	// the cluster without the confirmations of the other pages.
	import { untrack } from 'svelte';
	import type { RapiDocElement } from 'rapidoc';
	import { session } from '$lib/state/session.svelte';
	import { theme } from '$lib/state/theme.svelte';
	import { operableByKeyboard } from './keyboard';

	let { document }: { document: object } = $props();

	function show(viewer: RapiDocElement) {
		// In the markup, Svelte would set the property, which the viewer resets.
		viewer.setAttribute('layout', 'column');
		// The viewer changes the document as it resolves references, so it gets a copy.
		const copy = JSON.parse(JSON.stringify(document), withNamedExample) as object;

		// The document is the same for every cluster, so it calls the token optional.
		const security = untrack(() => session.hasToken) ? { security: [{ token: [] }] } : {};
		void viewer.loadSpec({ ...copy, ...security });
	}

	/** The viewer wraps a lone `example` of a body in another object, but shows `examples` as they are. */
	function withNamedExample(name: string, value: unknown): unknown {
		const isBody = name.startsWith('application/') && typeof value === 'object';
		if (!isBody || value === null || !('example' in value)) return value;

		// The viewer would indent an object, which must be a single line here.
		const { example, ...rest } = value;
		const shown = name.endsWith('ndjson') ? `${JSON.stringify(example)}\n` : example;
		return { ...rest, examples: { Example: { value: shown } } };
	}
</script>

<!-- Each HEAD repeats a GET, so they are left out. -->
<div class="overflow-hidden card">
	<rapi-doc
		{@attach show}
		{@attach operableByKeyboard}
		render-style="view"
		auto-height="true"
		color-scheme={theme.dark ? 'dark' : 'light'}
		radius="md"
		default-schema-tab="schema"
		schema-expand-level="2"
		schema-description-expanded="true"
		sort-endpoints-by="none"
		match-type="regex"
		match-paths="^(?!head )"
		update-route="false"
		allow-try="false"
		allow-authentication="false"
		allow-server-selection="false"
		allow-spec-url-load="false"
		allow-spec-file-load="false"
		allow-advanced-search="false"
	></rapi-doc>
</div>

<style>
	rapi-doc {
		--font-sans: inherit;
		--font-mono: inherit;
		--background: var(--surface);
		--foreground: var(--text);
		--muted-foreground: var(--text-2);
		--border: var(--line);
		--primary: var(--accent);
		--primary-text: var(--accent);
		--primary-foreground: var(--accent-ink);
		--green: var(--ok);
		--blue: var(--learn);
		--purple: var(--accent);
		--orange: var(--warn);
		--red: var(--crit);
		--h2-font-size: 1.125rem;
		--h3-font-size: 1rem;
		--h4-font-size: 0.875rem;
	}

	rapi-doc::part(section-header) {
		padding-top: 1rem;
	}

	/* The viewer offers to choose a binary body even though it sends no requests. */
	rapi-doc::part(file-input) {
		display: none;
	}

	/* The page has its own heading and logo. */
	rapi-doc::part(section-overview-title),
	rapi-doc::part(section-logo) {
		display: none;
	}
</style>
