<script lang="ts">
	// Read-only text with line numbers.
	let { lines, label }: { lines: readonly string[]; label: string } = $props();
</script>

<!-- A scrollable region must be focusable. -->
<!-- svelte-ignore a11y_no_noninteractive_tabindex -->
<div role="region" aria-label={label} tabindex="0" class="max-h-full overflow-auto text-sm">
	<table class="w-full border-collapse num">
		<tbody>
			{#each lines as line, at (at)}
				<tr>
					<td class="w-px pr-3 pl-2 text-right align-top text-xs leading-5 text-ink-3 select-none"
						>{at + 1}</td
					>
					<td class="pr-3 leading-5 break-all whitespace-pre-wrap">{line}</td>
				</tr>
			{/each}
		</tbody>
	</table>
</div>
