import type { LucideIcon } from '@lucide/svelte';

export type Icon = LucideIcon;

/** The meaning of an element, which determines its colors. */
export type Tone = 'accent' | 'peer' | 'learn' | 'ok' | 'warn' | 'crit' | 'muted';

export type MenuItem = {
	label: string;
	icon?: Icon | undefined;
	onselect?: (() => void) | undefined;
	/** Why the item is disabled. It stays visible and shows the reason. */
	disabledReason?: string | null | undefined;
	danger?: boolean | undefined;
	/** Whether there is a separator above the item. */
	separator?: boolean | undefined;
};

export type Tab = { href: string; label: string; count?: number | null | undefined };

export type Option<T extends string = string> = { value: T; label: string };
