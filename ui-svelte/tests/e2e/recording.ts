// Records a page as an animated WebP image, which a README can show. Needs `img2webp` of libwebp.

import { execFileSync } from 'node:child_process';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Page } from '@playwright/test';

const FRAME_MS = 500;

export class Recording {
	private readonly frames: string[] = [];
	private stopped = false;
	private readonly capturing: Promise<void>;

	/** Starts to record. The frames are stored in `directory`. */
	constructor(
		private readonly page: Page,
		private readonly directory: string
	) {
		this.capturing = this.capture();
	}

	private async capture(): Promise<void> {
		while (!this.stopped) {
			const path = join(this.directory, `frame-${String(this.frames.length)}.png`);
			await Promise.all([this.page.screenshot({ path }), sleep(FRAME_MS)]);
			this.frames.push(path);
		}
	}

	/** Shows `text` at the bottom of the page, in place of the previous caption. */
	async caption(text: string): Promise<void> {
		await this.page.evaluate((text) => {
			document.getElementById('caption')?.remove();
			const caption = document.body.appendChild(document.createElement('p'));
			caption.id = 'caption';
			caption.textContent = text;
			caption.style.cssText = `position: fixed; inset: auto 0 0; z-index: 100; padding: 14px;
				font-size: 24px; text-align: center; color: var(--surface); background: var(--text)`;
		}, text);
	}

	/** Stops, and writes the animation to `path`. */
	async save(path: string): Promise<void> {
		this.stopped = true;
		await this.capturing;
		const options = ['-min_size', '-lossless', '-d', String(FRAME_MS)];
		execFileSync('img2webp', [...options, ...this.frames, '-o', path], { stdio: 'ignore' });
	}
}
