<script lang="ts">
	// The error of a failed request.
	import type { Snippet } from 'svelte';
	import { problemText } from '$lib/api/problem';
	import Banner from './Banner.svelte';

	type Props = {
		error: unknown;
		/** What failed: `The keys could not be read`. */
		what: string;
		tone?: 'crit' | 'warn' | undefined;
		actions?: Snippet | undefined;
	};

	let { error, what, tone = 'crit', actions }: Props = $props();

	const problem = $derived(problemText(error, what));
</script>

<Banner {tone} title={problem.title} role="alert" inline {actions}>{problem.text}</Banner>
