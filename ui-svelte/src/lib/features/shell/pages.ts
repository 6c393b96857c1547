// The pages, and who may see each.

import ChartLine from '@lucide/svelte/icons/chart-line';
import ChartPie from '@lucide/svelte/icons/chart-pie';
import Database from '@lucide/svelte/icons/database';
import LayoutDashboard from '@lucide/svelte/icons/layout-dashboard';
import ListChecks from '@lucide/svelte/icons/list-checks';
import ListTree from '@lucide/svelte/icons/list-tree';
import LockKeyhole from '@lucide/svelte/icons/lock-keyhole';
import Settings from '@lucide/svelte/icons/settings';
import Users from '@lucide/svelte/icons/users';
import { resolve } from '$app/paths';
import { HOST } from '$lib/api/credentials';
import { ALL_KEYS, session } from '$lib/state/session.svelte';
import type { Icon } from '$lib/ui/types';

export type Page = {
	route: string;
	href: string;
	label: string;
	icon: Icon;
	keys: string;
	allowed: () => boolean;
};

const monitor = () => session.may('monitor');
const reader = () => session.may('read');

const TABLE = [
	['/', 'Overview', LayoutDashboard, 'o', monitor],
	['/data', 'Data', Database, 'd', reader],
	['/leases', 'Leases', LockKeyhole, 'l', () => session.may('read', ALL_KEYS)],
	['/events', 'Events', ListTree, 'e', monitor],
	['/metrics', 'Metrics', ChartLine, 'm', monitor],
	['/usage', 'Usage', ChartPie, 'u', () => monitor() || reader()],
	['/operations', 'Operations', ListChecks, 'p', () => monitor() && HOST === 'launcher'],
	['/access', 'Access', Users, 'a', () => true],
	['/settings', 'Settings', Settings, 's', () => true]
] as const;

export const PAGES: readonly Page[] = TABLE.map(([route, label, icon, key, allowed]) => ({
	route,
	href: resolve(route),
	label,
	icon,
	keys: `g ${key}`,
	allowed
}));

/** The number of pages in the tab bar of small screens. The others are in its menu. */
export const TABS = 6;

export const allowedPages = () => PAGES.filter(({ allowed }) => allowed());

/** Whether the route `current` is `route` or one below it. Nodes are below the Overview. */
export function isWithin(route: string, current: string | null): boolean {
	if (route === '/' && current?.startsWith('/nodes/')) return true;
	return current === route || (current?.startsWith(`${route}/`) ?? false);
}

/** Whether the user may see a route. */
export function isAllowed(current: string | null): boolean {
	return PAGES.find(({ route }) => isWithin(route, current))?.allowed() ?? true;
}
