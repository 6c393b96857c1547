<script lang="ts">
	import { count } from '$lib/format/count';
	import type { LogEntry } from './kept-lines';
	import { highlight, lineTime, readLine } from './line';

	let { entry, search, wrap }: { entry: LogEntry; search: string; wrap: boolean } = $props();

	const levels = {
		trace: { tone: 'text-ink-3', row: '' },
		debug: { tone: 'text-ink-3', row: '' },
		info: { tone: 'text-ink-2', row: '' },
		warn: { tone: 'font-semibold text-warn', row: 'bg-warn-soft' },
		error: { tone: 'font-semibold text-crit', row: 'bg-crit-soft' }
	} as const;

	const line = $derived(entry.line);
	const level = $derived(line?.level ? levels[line.level] : null);
	const parts = $derived(line ? readLine(line.text) : null);
</script>

{#snippet marked(text: string)}
	{#each highlight(text, search) as piece, index (index)}{#if piece.hit}<mark
				class="rounded-sm bg-accent-soft text-accent">{piece.text}</mark
			>{:else}{piece.text}{/if}{/each}
{/snippet}

{#snippet field(name: string, value: string)}
	{#if search.includes('=')}<span class="text-ink-2">{@render marked(` ${name}=${value}`)}</span
		>{:else}<span class="text-ink-3">{@render marked(` ${name}=`)}</span><span class="text-ink-2"
			>{@render marked(value)}</span
		>{/if}
{/snippet}

{#if line && parts}
	<div class="flex gap-3 px-4 num text-xs leading-5 {level?.row ?? ''}">
		{#if line.time !== null}
			<time class="shrink-0 text-ink-3" datetime={new Date(line.time).toISOString()}
				>{lineTime(line.time)}</time
			>
			<span class="w-9 shrink-0 uppercase {level?.tone ?? 'text-ink-3'}">{line.level}</span>
		{/if}
		<span
			class="min-w-0 text-ink {wrap ? 'flex-1 break-words whitespace-pre-wrap' : 'whitespace-pre'}"
			>{#if parts.target}<span class="text-ink-3 max-sm:hidden"
					>{@render marked(`${parts.target} `)}</span
				>{/if}{@render marked(
				parts.message
			)}{#each parts.fields as [name, value], index (index)}{@render field(
					name,
					value
				)}{/each}</span
		>
	</div>
{:else}
	<div class="flex items-center gap-3 bg-inset px-4 num text-xs leading-5 text-ink-2" role="note">
		<span class="h-px w-8 bg-line-strong" aria-hidden="true"></span>
		{entry.dropped === null || entry.dropped === undefined
			? 'Lines may be missing here'
			: `${count(entry.dropped)} lines skipped because the log grew too fast`}
	</div>
{/if}
