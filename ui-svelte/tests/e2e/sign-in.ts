import { expect, type Page } from '@playwright/test';

export const PASSWORD = 'correct horse battery';

export const signInPage = (page: Page) => page.getByRole('dialog', { name: 'Sign in' });

export async function enterPassword(page: Page, user: string, password = PASSWORD): Promise<void> {
	await signInPage(page).getByLabel('User').fill(user);
	await signInPage(page).getByLabel('Password').fill(password);
	await page.keyboard.press('Enter');
}

export async function signIn(page: Page, user: string): Promise<void> {
	await enterPassword(page, user);
	await expect(signInPage(page)).toBeHidden({ timeout: 20_000 });
}

export async function useToken(page: Page, token: string): Promise<void> {
	await page.getByRole('button', { name: 'Use a token instead' }).click();
	await signInPage(page).getByLabel('Token').fill(token);
	await page.keyboard.press('Enter');
	await expect(signInPage(page)).toBeHidden();
}
