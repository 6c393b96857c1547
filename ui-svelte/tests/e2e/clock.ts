// A wall clock that a test can advance: for a launcher and its nodes with libfaketime, and for a page.

import { existsSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { Page } from '@playwright/test';

function library(): string {
	const directories = ['', ...readdirSync('/usr/lib')].map((name) => join('/usr/lib', name));
	const found = directories.map((one) => join(one, 'faketime/libfaketimeMT.so.1')).find(existsSync);
	if (found === undefined) throw new Error('libfaketime is not installed');
	return found;
}

export class FakeClock {
	private readonly directory = mkdtempSync(join(tmpdir(), 'axon-e2e-'));
	private readonly file = join(this.directory, 'offset');
	private aheadSeconds = 0;

	constructor() {
		writeFileSync(this.file, '+0\n');
	}

	/** The variables of the processes that use this clock. Their monotonic clock is unchanged. */
	get env(): Record<string, string> {
		return {
			LD_PRELOAD: library(),
			FAKETIME_TIMESTAMP_FILE: this.file,
			FAKETIME_CACHE_DURATION: '1',
			FAKETIME_DONT_FAKE_MONOTONIC: '1',
			DONT_FAKE_MONOTONIC: '1'
		};
	}

	/** The processes see the new time within two seconds. */
	async advance(page: Page, { hours }: { hours: number }): Promise<void> {
		this.aheadSeconds += hours * 3_600;
		await page.clock.setSystemTime(Date.now() + this.aheadSeconds * 1_000);
		writeFileSync(this.file, `+${this.aheadSeconds}\n`);
	}

	end(): void {
		rmSync(this.directory, { recursive: true, force: true });
	}
}
