<script lang="ts">
	// Why the dialog of a user, a role or a quota could not save.
	import { isConflict, isUnknown } from '$lib/api/problem';
	import Banner from './Banner.svelte';
	import ErrorBanner from './ErrorBanner.svelte';

	let { error, kind }: { error: unknown; kind: 'user' | 'role' | 'quota' } = $props();
</script>

<div {@attach (banner) => void banner.scrollIntoView({ block: 'nearest' })}>
	{#if isConflict(error)}
		<Banner tone="crit" title="The {kind} has changed since you opened it" role="alert" inline>
			Cancel and reopen the {kind} to see the current version.
		</Banner>
	{:else}
		<ErrorBanner {error} what="The {kind} {isUnknown(error) ? 'may have been' : 'was not'} saved" />
	{/if}
</div>
