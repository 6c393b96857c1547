<script lang="ts">
	import '../app.css';
	import { onMount, type Snippet } from 'svelte';
	import { titlePrefix } from '$lib/features/shell/health';
	import Shell from '$lib/features/shell/Shell.svelte';
	import { LAZY } from '$lib/features/shell/prefetch';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { ignoreRepeats } from '$lib/ui/repeats';
	import { session } from '$lib/state/session.svelte';
	import { theme } from '$lib/state/theme.svelte';
	import { windowTitle } from '$lib/state/window-title.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Lazy from '$lib/ui/Lazy.svelte';
	import Toaster from '$lib/ui/Toaster.svelte';

	let { children }: { children: Snippet } = $props();

	const title = $derived.by(() => {
		const page = session.signInNeeded ? 'Sign in' : windowTitle.page;
		const parts = [page, session.clusterName, 'Axon'].filter(Boolean);
		return titlePrefix(live.cluster) + parts.join(' · ');
	});

	onMount(() => clock.start());
	onMount(() => session.start());

	// `static/theme.js` sets the class before the first paint; this updates it later.
	$effect(() => {
		document.documentElement.classList.toggle('dark', theme.dark);
	});
</script>

<svelte:window onclickcapture={ignoreRepeats} onkeydowncapture={ignoreRepeats} />
<svelte:head><title>{title}</title></svelte:head>

{#if session.me !== null}<Shell {children} />{/if}
{#if session.signInNeeded}
	<Lazy load={LAZY.signIn} />
{:else if session.error !== null}
	<main>
		<Banner tone="warn" role="status" title="Waiting for the server">{session.error}</Banner>
	</main>
{/if}
<Toaster />
