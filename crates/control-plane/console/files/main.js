// Starts the console: finds out who is there, and shows the pages or the login.

import { json } from './api/http.js';
import { keep, takeFromAddress } from './api/session.js';
import { login } from './pages/login.js';
import { watchPresses } from './ui/clicks.js';
import { shell } from './ui/shell.js';

const REVIEW = '/apis/authentication.k8s.io/v1/selfsubjectreviews';

/** Who the server says that the user is, by a token or by a certificate that the browser shows. */
async function whoAmI() {
  const body = { apiVersion: 'authentication.k8s.io/v1', kind: 'SelfSubjectReview' };
  return (await json(REVIEW, { method: 'POST', body })).status.userInfo;
}

let stop = () => {};

async function start(message = '') {
  stop();
  try {
    stop = shell(await whoAmI(), () => {
      keep('');
      stop();
      login({ message: 'You are logged out.', enter });
    });
  } catch (error) {
    const refused = error.code === 401;
    login({ message: refused ? message : error.message, enter });
  }
}

/** Logs in with a token. */
async function enter(token) {
  keep(token);
  await start('The server does not take this token. It may have ended.');
}

addEventListener('unauthorized', () => {
  // The start asks too, and shows the login by itself.
  if (!document.querySelector('main')) return;
  stop();
  keep('');
  login({ message: 'Your login has ended.', enter });
});

// Somebody has put the address of a new login into a page that is open.
addEventListener('hashchange', () => location.hash.startsWith('#token=') && location.reload());

watchPresses();

const came = location.hash.startsWith('#token=');
takeFromAddress();
start(came ? 'The token in the address is not good any more. Run the command again.' : '');
