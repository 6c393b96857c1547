/** An undo of any size: its plan, and the steps that apply it. */
import { applyUndo, planUndo, type Selection, type Undo } from '$lib/api/undo';
import { Batches } from '../bulk/bulk.svelte';

/** The server plans again for each step, so a large undo has few of them. */
const STEPS_MAX = 10;
const STEP_KEYS_MIN = 1_000;

interface Part {
	selection: Selection;
	plan: Undo;
}

export class UndoJob {
	readonly batches = new Batches();
	/** The plans of all parts together. */
	readonly plan: Undo;
	restored = $state(0);
	skipped = $state(0);
	/** The revision after the last step. */
	revision = $state<number | null>(null);
	readonly #parts: readonly Part[];

	private constructor(parts: readonly Part[]) {
		const plans = parts.map(({ plan }) => plan);
		const sum = (count: (plan: Undo) => number) =>
			plans.reduce((all, plan) => all + count(plan), 0);

		this.#parts = parts;
		this.plan = {
			revision: Math.max(...plans.map(({ revision }) => revision)),
			restore_count: sum((plan) => plan.restore_count),
			delete_count: sum((plan) => plan.delete_count),
			skipped_count: sum((plan) => plan.skipped_count),
			remaining_count: 0,
			restore: plans.flatMap(({ restore }) => restore),
			skipped: plans.flatMap(({ skipped }) => skipped)
		};
	}

	/** Plans to undo `selections`, which have no key in common. */
	static async plan(selections: readonly Selection[]): Promise<UndoJob> {
		const parts: Part[] = [];
		for (const asked of selections) {
			// What is written after the preview is not selected.
			const plan = await planUndo(asked);
			parts.push({
				selection: 'since' in asked ? { ...asked, until: plan.revision } : asked,
				plan
			});
		}
		return new UndoJob(parts);
	}

	run(): Promise<void> {
		return this.batches.run(async () => {
			for (const part of this.#parts) await this.#apply(part);
		});
	}

	async #apply({ selection, plan }: Part): Promise<void> {
		const step = Math.max(STEP_KEYS_MIN, Math.ceil(plan.restore_count / STEPS_MAX));
		const before = { restored: this.restored, skipped: this.skipped };

		while (!this.batches.cancelled) {
			const done = await this.batches.send(() => applyUndo(selection, step));
			if (done === null) return;

			// Counted from what is left, since a step whose response was lost has restored keys too.
			const left = done.remaining_count + done.skipped_count;
			this.restored = before.restored + Math.max(0, plan.restore_count + plan.skipped_count - left);
			this.skipped = before.skipped + done.skipped_count;
			this.revision = done.revision;
			if (done.remaining_count === 0) return;
		}
	}
}
