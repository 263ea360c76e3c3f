// Who is logged in.
//
// Pods serve pages on this origin, and those can read its cookies and storage. So the token is kept only in memory and,
// to survive a reload, in the state of the console's history entries, which no other document can read.

const LOGIN = 'isopod.login';
const NAMESPACE = 'isopod.namespace';

// Earlier history entries cannot be erased at logout. Their token counts only while the tab has the same login ID.
let login = sessionStorage.getItem(LOGIN);
let token = login && history.state?.login === login ? history.state.token : '';

const remember = () => history.replaceState(token ? { login, token } : null, '');

// Each link adds a history entry without a state.
addEventListener('hashchange', remember);

// A page that the browser has kept in its back/forward cache may have missed a logout.
addEventListener('pageshow', ({ persisted }) => persisted && sessionStorage.getItem(LOGIN) !== login && location.reload());

/** Takes a token, or forgets the one there is. */
export function keep(given) {
  token = given;
  login = crypto.getRandomValues(new Uint32Array(4)).join('-');
  sessionStorage.setItem(LOGIN, login);
  remember();
}

/** Takes the token out of an address that `isopod console` has made, so that it stands there no longer. */
export function takeFromAddress() {
  const found = /^#token=([\w.~+/=-]+)$/.exec(location.hash);
  if (!found) return;
  keep(found[1]);
  history.replaceState(history.state, '', location.pathname);
}

/**
 * How a request says who asks. Without a token the browser may show a certificate; with one it must not, since the server
 * would take the certificate's word.
 */
export const credentials = () =>
  token ? { headers: { authorization: `Bearer ${token}` }, credentials: 'omit' } : { headers: {}, credentials: 'same-origin' };

/** The same for a WebSocket, which has no headers: the token goes among the protocols. */
export function protocols() {
  if (!token) return [];
  const encoded = btoa(token).replaceAll('+', '-').replaceAll('/', '_').replace(/=+$/, '');
  return [`base64url.bearer.authorization.k8s.io.${encoded}`];
}

/** The namespace that lists are about; empty for all. */
export const namespace = () => sessionStorage.getItem(NAMESPACE) ?? '';

export const chooseNamespace = (name) => sessionStorage.setItem(NAMESPACE, name);
