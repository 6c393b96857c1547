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
	import { HOST } from '$lib/api/credentials';
	import { Resource } from '$lib/state/resource.svelte';
	import { session } from '$lib/state/session.svelte';
	import ActionDialog from '$lib/ui/ActionDialog.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Card from '$lib/ui/Card.svelte';
	import IconButton from '$lib/ui/IconButton.svelte';
	import Loaded from '$lib/ui/Loaded.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import Pill from '$lib/ui/Pill.svelte';
	import ChangePassword from './ChangePassword.svelte';
	import EditRole from './EditRole.svelte';
	import EditUser from './EditUser.svelte';
	import Invitations from './Invitations.svelte';
	import { toLine } from './permissions';
	import Tokens from './Tokens.svelte';

	/** The user or role in a dialog; null: a new one. */
	let user = $state.raw<User | null | undefined>();
	let role = $state.raw<Role | null | undefined>();
	let removed = $state.raw<{ kind: 'user' | 'role'; name: string } | null>(null);
	let changingPassword = $state(false);
	let tokensCard = $state<HTMLElement>();

	const self = $derived(session.me);
	const administers = $derived(session.may('admin'));

	const access = new Resource(
		async () => {
			if (!administers) return { users: [], roles: [], enforced: true };
			const [{ users, enforced = true }, roles] = await Promise.all([listUsers(), listRoles()]);
			return { users, roles, enforced };
		},
		{ everyMs: 5_000 }
	).follow();
	const users = $derived(access.value?.users ?? []);
	const roles = $derived(access.value?.roles ?? []);
	const isLoaded = $derived(access.state !== 'loading');

	// The lists above the tokens push them down as they load.
	$effect(() => {
		if (isLoaded && page.url.hash === '#tokens') tokensCard?.scrollIntoView();
	});

	// A dialog starts from what is stored now. An old list would bring back what was revoked since.
	async function editUser(name: string) {
		await access.reload();
		user = users.find((one) => one.name === name);
	}

	async function editRole(name: string) {
		await access.reload();
		role = roles.find((one) => one.name === name);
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

{#if administers}
	<Loaded resource={access} what="The users and roles">
		{#snippet children({ enforced })}
			{#if users.length === 0}
				<Banner tone="info" title="The cluster has no users" inline>
					Every {client} has full access. To create an administrator, first add a role with the read,
					write, operator and admin permissions. Then add a user with that role and a password. Once you
					save the user, clients must sign in.
				</Banner>
			{:else if users.length > 0 && !enforced}
				<Banner tone="warn" title="Permissions are not enforced" role="status" inline>
					The cluster has users, but every {client} has full access. To enforce permissions, save a user
					here or run <code class="num">etcdctl auth enable</code>.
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
						<li class="text-sm text-ink-3">No users yet.</li>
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
								<button
									type="button"
									class="min-w-40 text-left font-medium wrap-anywhere hover:underline"
									onclick={() => editRole(one.name)}
								>
									{one.name}
								</button>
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
						<li class="text-sm text-ink-3">No roles yet.</li>
					{/each}
				</ul>
			</Card>
		{/snippet}
	</Loaded>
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
	<div id="tokens" bind:this={tokensCard}>
		<Tokens users={administers ? users.map(({ name }) => name) : [self?.user ?? '']} />
	</div>
{/if}

{#if changingPassword}<ChangePassword onclose={() => (changingPassword = false)} />{/if}
{#if user !== undefined}
	<EditUser {user} {roles} onchange={access.reload} onclose={() => (user = undefined)} />
{/if}
{#if role !== undefined}
	<EditRole
		{role}
		isFirst={users.length === 0 && roles.length === 0}
		onchange={access.reload}
		onclose={() => (role = undefined)}
	/>
{/if}
{#if removed}
	{@const { kind, name } = removed}
	{@const isLastUser =
		kind === 'user' && users.every((user) => user.name === name) && access.value?.enforced}
	<ActionDialog
		title="Remove the {kind} {name}?"
		disabledReason={isLastUser ? 'The last user cannot be removed' : null}
		word={name}
		deed={{ subject: `The ${kind} ${name}`, verb: 'removed' }}
		confirm="Remove"
		danger
		run={() => (kind === 'user' ? deleteUser(name) : deleteRole(name))}
		onattempt={access.reload}
		onclose={() => (removed = null)}
	>
		<p class="text-ink-2">
			{kind === 'user'
				? 'The user’s tokens and sessions are revoked immediately.'
				: 'Users with this role lose its permissions immediately.'}
		</p>
		{#if isLastUser}
			<p class="font-medium">
				The cluster needs an administrator while it checks permissions. Add another one first, or
				turn the checks off with <code>axon auth disable</code>.
			</p>
		{/if}
	</ActionDialog>
{/if}
