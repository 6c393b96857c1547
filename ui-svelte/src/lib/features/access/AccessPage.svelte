<!-- Access control: users, roles, tokens, and the password of the user who is signed in. -->
<script lang="ts">
	import KeyRound from '@lucide/svelte/icons/key-round';
	import Plus from '@lucide/svelte/icons/plus';
	import Trash from '@lucide/svelte/icons/trash-2';
	import { page } from '$app/state';
	import {
		deleteRole,
		deleteUser,
		listRoles,
		listUsers,
		type Role,
		type User
	} from '$lib/api/access';
	import { ApiError } from '$lib/api/client';
	import { HOST } from '$lib/api/credentials';
	import { session } from '$lib/state/session.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Card from '$lib/ui/Card.svelte';
	import ConfirmType from '$lib/ui/ConfirmType.svelte';
	import IconButton from '$lib/ui/IconButton.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import Pill from '$lib/ui/Pill.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';
	import ChangePassword from './ChangePassword.svelte';
	import EditRole from './EditRole.svelte';
	import EditUser from './EditUser.svelte';
	import Invitations from './Invitations.svelte';
	import { isEditable, toLine } from './permissions';
	import { tokens } from './token-list.svelte';
	import Tokens from './Tokens.svelte';

	let users = $state.raw<User[]>([]);
	let roles = $state.raw<Role[]>([]);
	let enforced = $state(true);
	let error = $state<string | null>(null);
	/** The user or role in a dialog; null: a new one. */
	let user = $state.raw<User | null | undefined>();
	let role = $state.raw<Role | null | undefined>();
	let removed = $state.raw<{ kind: 'user' | 'role'; name: string } | null>(null);
	let changingPassword = $state(false);
	let isLoaded = $state(false);
	let tokensCard = $state<HTMLElement>();

	const self = $derived(session.me);
	const administers = $derived(session.may('admin'));
	/** Whether an empty list means that there is nothing. */
	const isKnown = $derived(isLoaded && error === null);

	$effect(() => void load());

	// The lists above the tokens push them down as they load.
	$effect(() => {
		if (isLoaded && page.url.hash === '#tokens') tokensCard?.scrollIntoView();
	});

	async function load() {
		const listingTokens = tokens.load();
		try {
			if (administers) {
				const [listed, allRoles] = await Promise.all([listUsers(), listRoles()]);
				users = listed.users;
				enforced = listed.enforced !== false;
				roles = allRoles;
			}
			error = null;
		} catch (failure) {
			if (!(failure instanceof ApiError)) throw failure;
			error = failure.message;
		}

		await listingTokens;
		isLoaded = true;
	}

	// A dialog starts from what is stored now. An old list would bring back what was revoked since.
	async function editUser(name: string) {
		await load();
		user = users.find((one) => one.name === name);
	}

	async function editRole(name: string) {
		await load();
		role = roles.find((one) => one.name === name && one.permissions.every(isEditable));
	}

	async function remove() {
		if (removed === null) return;
		const { kind, name } = removed;
		removed = null;
		try {
			await (kind === 'user' ? deleteUser(name) : deleteRole(name));
		} catch (failure) {
			if (!(failure instanceof ApiError)) throw failure;
			toasts.add({ tone: 'crit', title: `${name} was not removed`, text: failure.message });
		}
		await load();
	}

	const client = $derived(session.hasToken ? 'client with the token' : 'client');
</script>

<PageHeader title="Access">
	{#snippet sub()}
		{#if self?.user}Signed in as {self.user}{:else}Users, roles and tokens{/if}
	{/snippet}
	{#snippet actions()}
		{#if self?.user}
			<Button icon={KeyRound} onclick={() => (changingPassword = true)}>Change password</Button>
		{/if}
	{/snippet}
</PageHeader>

{#if error}
	<Banner tone="warn" title="The users could not be loaded" role="alert" inline>{error}</Banner>
{/if}

{#if administers}
	{#if users.length === 0 && isKnown}
		<Banner tone="info" title="The cluster has no users" inline>
			Every {client} has full access. To create an administrator, first add a role with the read, write,
			operator and admin permissions. Then add a user with that role and a password. Once you save the
			user, clients must sign in.
		</Banner>
	{:else if users.length > 0 && !enforced}
		<Banner tone="warn" title="Permissions are not enforced" role="status" inline>
			The cluster has users, but every {client} has full access. To enforce permissions, save a user here
			or run <code class="num">etcdctl auth enable</code>.
		</Banner>
	{/if}
	<Card title="Users">
		{#snippet actions()}<Button icon={Plus} onclick={() => (user = null)}>Add user</Button
			>{/snippet}
		<ul class="divide-y divide-line">
			{#each users as one (one.name)}
				<li class="flex items-center gap-2 py-1.5 text-sm">
					<div class="flex min-w-0 flex-1 flex-wrap items-center gap-x-2 gap-y-1">
						<button
							type="button"
							class="min-w-40 text-left font-medium wrap-anywhere hover:underline"
							onclick={() => editUser(one.name)}
						>
							{one.name}
						</button>
						{#each one.roles as name (name)}<Pill tone="peer">{name}</Pill>{/each}
					</div>
					<IconButton
						icon={Trash}
						label="Remove {one.name}"
						onclick={() => (removed = { kind: 'user', name: one.name })}
					/>
				</li>
			{:else}
				{#if isKnown}<li class="text-sm text-ink-3">No users yet.</li>{/if}
			{/each}
		</ul>
	</Card>
	<Card title="Roles">
		{#snippet actions()}<Button icon={Plus} onclick={() => (role = null)}>Add role</Button
			>{/snippet}
		<ul class="divide-y divide-line">
			{#each roles as one (one.name)}
				<li class="flex items-center gap-2 py-1.5 text-sm">
					<div class="min-w-0 flex-1 items-center gap-2 sm:flex">
						{#if one.permissions.every(isEditable)}
							<button
								type="button"
								class="min-w-40 text-left font-medium wrap-anywhere hover:underline"
								onclick={() => editRole(one.name)}
							>
								{one.name}
							</button>
						{:else}
							<span class="min-w-40 font-medium wrap-anywhere">{one.name}</span>
						{/if}
						<p class="min-w-0 flex-1 num text-xs wrap-anywhere text-ink-2">
							{one.permissions.map(toLine).join(', ')}
						</p>
					</div>
					<IconButton
						icon={Trash}
						label="Remove {one.name}"
						onclick={() => (removed = { kind: 'role', name: one.name })}
					/>
				</li>
			{:else}
				{#if isKnown}<li class="text-sm text-ink-3">No roles yet.</li>{/if}
			{/each}
		</ul>
	</Card>
	{#if HOST !== 'service'}<Invitations />{/if}
{/if}

{#if self?.user}
	<Card title="Your permissions">
		<ul class="num text-xs break-all">
			{#each self.permissions as permission, at (at)}
				<li>{toLine(permission)}</li>
			{:else}
				<li class="font-sans text-sm text-ink-3">None. Ask an administrator for a role.</li>
			{/each}
		</ul>
	</Card>
{/if}
{#if self?.user || users.length > 0}
	<div id="tokens" bind:this={tokensCard}><Tokens /></div>
{/if}

{#if changingPassword}<ChangePassword onclose={() => (changingPassword = false)} />{/if}
{#if user !== undefined}
	<EditUser {user} {roles} onchange={load} onclose={() => (user = undefined)} />
{/if}
{#if role !== undefined}
	<EditRole
		{role}
		isFirst={isKnown && users.length === 0 && roles.length === 0}
		onchange={load}
		onclose={() => (role = undefined)}
	/>
{/if}
{#if removed}
	<ConfirmType
		open
		title="Remove the {removed.kind} {removed.name}?"
		word={removed.name}
		action="Remove"
		onconfirm={remove}
		onclose={() => (removed = null)}
	>
		<p class="text-sm text-ink-2">
			{removed.kind === 'user'
				? 'The user’s tokens and sessions are revoked immediately.'
				: 'Users with this role lose its permissions immediately.'}
		</p>
	</ConfirmType>
{/if}
