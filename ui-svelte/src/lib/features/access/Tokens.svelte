<!-- The tokens of the user who is signed in. -->
<script lang="ts">
	import Trash from '@lucide/svelte/icons/trash-2';
	import { createToken, deleteToken, listTokens, type Token } from '$lib/api/access';
	import { ApiError } from '$lib/api/client';
	import { dateTime } from '$lib/format/time';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Card from '$lib/ui/Card.svelte';
	import Copy from '$lib/ui/Copy.svelte';
	import IconButton from '$lib/ui/IconButton.svelte';
	import Input from '$lib/ui/Input.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';

	let tokens = $state.raw<Token[]>([]);
	let name = $state('');
	let created = $state<string | null>(null);

	const named = $derived(
		tokens.flatMap(({ name, ...token }) => (name === null ? [] : [{ name, ...token }]))
	);

	$effect(() => void change(async () => {}));

	async function change(run: () => Promise<unknown>) {
		try {
			await run();
			tokens = await listTokens();
		} catch (failure) {
			if (!(failure instanceof ApiError)) throw failure;
			toasts.add({ tone: 'crit', title: 'The tokens were not changed', text: failure.message });
		}
	}

	const create = () =>
		change(async () => {
			created = (await createToken(name)).token;
			name = '';
		});
</script>

<Card title="Your tokens" sub="For scripts and applications, with your permissions">
	{#if created}
		<div class="mb-3">
			<Banner tone="info" title="Copy the token now: it is shown only once" inline>
				<span class="num break-all">{created}</span>
				{#snippet actions()}<Copy text={created ?? ''} label="Copy token" />{/snippet}
			</Banner>
		</div>
	{/if}
	<ul class="divide-y divide-line">
		{#each named as token (`${token.name} ${token.created}`)}
			<li class="flex items-center gap-3 py-1.5 text-sm">
				<span class="min-w-0 flex-1 truncate font-medium">{token.name}</span>
				<span class="text-xs text-ink-3">
					{token.used === null ? 'never used' : `used ${dateTime(token.used)}`}, expires
					{dateTime(token.expires)}
				</span>
				<IconButton
					icon={Trash}
					label="Revoke {token.name}"
					onclick={() => change(() => deleteToken(token))}
				/>
			</li>
		{/each}
	</ul>
	<form
		class="mt-3 flex flex-wrap gap-2"
		onsubmit={(event) => {
			event.preventDefault();
			void create();
		}}
	>
		<Input
			bind:value={name}
			class="flex-1"
			aria-label="Name of the new token"
			placeholder="Name, such as ci"
			maxlength={64}
			autocomplete="off"
			required
		/>
		<Button type="submit">Create token</Button>
	</form>
</Card>
