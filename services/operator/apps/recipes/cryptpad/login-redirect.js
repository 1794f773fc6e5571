// Keeps a document's address in the tab during the login. Its fragment holds the document's key,
// which an HTTP redirect would lose or pass to the login page.

if (location.pathname === "/oauth2/callback") {
  const address = sessionStorage.getItem("after-login") ?? "/";
  sessionStorage.removeItem("after-login");
  location.replace(address);
} else {
  sessionStorage.setItem("after-login", location.href);
  location.replace("/oauth2/start");
}
