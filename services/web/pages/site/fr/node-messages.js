// The node's own messages in French, one sentence or phrase per entry, without its full stop. In a key,
// `{}` stands for a value. The translation has the values in the same order: `{}` copies one, and
// `ui/node-messages.js` lists the other placeholders. `test_console_messages.py` compares the keys
// with the node's sources.

/** Every sentence and phrase of the findings, the overview and `node replace`. */
export const FINDINGS = {
  "this node has no receiver for alerts": "ce nœud n’a aucun destinataire d’alertes",
  "To add one: `trousseau config set webhooks.phone=URL alerts=phone`":
    "Pour en ajouter un : `trousseau config set webhooks.phone=URL alerts=phone`",
  "Warning: {}": "Attention : {*}",
  "This is a test alert": "Ceci est une alerte de test",
  "This node cannot run all applications of the cluster: {}": "Ce nœud ne peut pas exécuter toutes les applications du cluster : {*}",
  "No node runs the application {}": "Aucun nœud n’exécute l’application {}",
  "If this persists, see `trousseau status` on the other nodes": "Si cela persiste, consultez `trousseau status` sur les autres nœuds",
  "After a restore from a backup, run `trousseau restore {} --at latest`":
    "Après la restauration d’une sauvegarde, lancez `trousseau restore {} --at latest`",
  "The application {} is assigned to {}, and is not serving": "L’application {} est attribuée à {}, mais ne répond pas",
  "If this persists, run on {}: `trousseau logs {}`": "Si cela persiste, lancez sur {} : `trousseau logs {}`",
  "The application {} runs on {}, and no node in another zone can take it over":
    "L’application {} tourne sur {}, et aucun nœud d’une autre zone ne peut la reprendre",
  "See `trousseau status` on the other nodes": "Consultez `trousseau status` sur les autres nœuds",
  "The application {} runs on {}": "L’application {} tourne sur {}",
  "It can restart on {}, but the memory limits there would exceed the node's memory":
    "Elle peut redémarrer sur {list}, mais les limites de mémoire y dépasseraient la mémoire du nœud",
  "Add memory, or lower `--memory`": "Ajoutez de la mémoire, ou réduisez `--memory`",
  "The application {} runs on {}, and can restart on {}": "L’application {} tourne sur {}, et peut redémarrer sur {list}",
  "The application {} is in a crash loop on {}": "L’application {} plante en boucle sur {}",
  "To see why, run on {}: `trousseau logs {}`": "Pour en voir la cause, lancez sur {} : `trousseau logs {}`",
  "To undo its last update and all later changes of its data, run there: `trousseau restore {} --at previous`":
    "Pour annuler sa dernière mise à jour et toutes les modifications ultérieures de ses données, lancez-y : `trousseau restore {} --at previous`",
  "The application {} failed over from {} {}": "L’application {} a basculé depuis {} {*}",
  "If its node is lost, the application {} can lose {} ms of acknowledged writes (--write-lag)":
    "Si son nœud est perdu, l’application {} peut perdre {} ms d’écritures confirmées (--write-lag)",
  "A backup is overdue: the last one was {} ago, and the interval was {}":
    "Une sauvegarde est en retard : la dernière date d’il y a {*}, et l’intervalle était de {*}",
  "Check why backups have stopped (with [backup]: `trousseau status` on its node; with the package's timer: `systemctl status trousseau-backup`), or run `trousseau backup TARGET`":
    "Cherchez pourquoi les sauvegardes ont cessé (avec [backup] : `trousseau status` sur son nœud ; avec le minuteur du paquet : `systemctl status trousseau-backup`), ou lancez `trousseau backup TARGET`",
  "{} has no certificate": "{} n’a pas de certificat",
  "The certificate of {} has expired": "Le certificat de {} a expiré",
  "The certificate of {} expires in {}": "Le certificat de {} expire dans {*}",
  "The next attempt is in {}; `trousseau certificate renew {}` retries now":
    "Le prochain essai a lieu dans {*} ; `trousseau certificate renew {}` réessaie maintenant",
  "Add a new one: `trousseau certificate add --file CHAIN.pem --file KEY.pem`":
    "Ajoutez-en un nouveau : `trousseau certificate add --file CHAIN.pem --file KEY.pem`",
  "The CA's rate limit is reached": "La limite de demandes de l’autorité de certification est atteinte",
  "Wait for the automatic retry": "Attendez le prochain essai automatique",
  "Set the clock of this node, or give it a time server": "Réglez l’horloge de ce nœud, ou donnez-lui un serveur de temps",
  "Check that this node can reach the internet": "Vérifiez que ce nœud a accès à Internet",
  "If the CA stays unreachable, select another with `--acme URL`":
    "Si l’autorité de certification reste injoignable, choisissez-en une autre avec `--acme URL`",
  "Compare acme_email, acme_eab_key_id and acme_eab_hmac_key in [https] of node.toml with your account at the CA":
    "Comparez acme_email, acme_eab_key_id et acme_eab_hmac_key dans [https] de node.toml avec votre compte chez l’autorité de certification",
  "Compare [dns] in node.toml with the settings of the name server or provider":
    "Comparez [dns] dans node.toml avec les réglages du serveur de noms ou du fournisseur",
  "If its records are slow to appear, raise propagation_seconds": "Si ses enregistrements tardent à apparaître, augmentez propagation_seconds",
  "A CAA record of the domain excludes this CA; change or remove it at your DNS provider":
    "Un enregistrement CAA du domaine exclut cette autorité de certification ; modifiez-le ou supprimez-le chez votre fournisseur DNS",
  "At your DNS provider, create an A record with your router's public address":
    "Chez votre fournisseur DNS, créez un enregistrement A avec l’adresse publique de votre routeur",
  "Set up port forwarding for ports 80 and 443 to this node": "Redirigez les ports 80 et 443 vers ce nœud",
  "If you already have, your ISP may block them or use carrier-grade NAT; ask for a public address":
    "Si c’est déjà fait, votre fournisseur d’accès les bloque peut-être ou utilise un CGNAT ; demandez une adresse publique",
  "Another server answers at this name: compare its A and AAAA records with the public address of your router":
    "Un autre serveur répond à ce nom : comparez ses enregistrements A et AAAA avec l’adresse publique de votre routeur",
  "`trousseau certificate renew HOST` tries again once you have fixed the cause":
    "`trousseau certificate renew HOST` réessaie une fois la cause corrigée",
  "The clocks of {} and {} differ by {}": "Les horloges de {} et de {} diffèrent de {*}",
  "Expiry uses the earlier one": "L’expiration suit celle qui retarde",
  "Set the clock that is wrong": "Réglez l’horloge qui est fausse",
  "The clock of {} shows {}, {} {} the expected time": "L’horloge de {} indique {}, soit {} {*} par rapport à l’heure attendue",
  "The store uses the time of the other nodes": "Le stockage utilise l’heure des autres nœuds",
  "Set the clock of {}": "Réglez l’horloge de {}",
  "Objects, snapshots and retentions expire by the earlier time":
    "Les objets, les instantanés et les rétentions expirent selon l’heure la moins avancée",
  "If the clock is wrong, set it": "Si l’horloge est fausse, réglez-la",
  "If {} was switched off for {}, run `trousseau clock accept --downtime` there: lifecycle rules then delete what has expired meanwhile":
    "Si {} est resté éteint pendant {*}, lancez-y `trousseau clock accept --downtime` : les règles de cycle de vie suppriment alors ce qui a expiré entre-temps",
  "If the clock was wrong before, run `trousseau clock accept`": "Si l’horloge était fausse auparavant, lancez `trousseau clock accept`",
  "If it is right, run `trousseau clock accept` on {}": "Si elle est juste, lancez `trousseau clock accept` sur {}",
  "The clock of {} was wrong until {}": "L’horloge de {} était fausse jusqu’à {}",
  "Objects that were written meanwhile may show a wrong time": "Les objets écrits entre-temps peuvent indiquer une heure fausse",
  "Only the recovery key can unlock the disk": "Seule la clé de secours peut déverrouiller le disque",
  "After a reboot or a power cut, this node waits until someone enters it":
    "Après un redémarrage ou une coupure de courant, ce nœud attend que quelqu’un la saisisse",
  "The disk is not fully protected: {}": "Le disque n’est pas entièrement protégé : {*}",
  "Check the disk: see docs/operations/disk-encryption.md": "Vérifiez le disque : voir docs/operations/disk-encryption.md",
  "The disk is not encrypted: `encrypt` in [disk] applies only when the data partition is created":
    "Le disque n’est pas chiffré : `encrypt` dans [disk] ne s’applique qu’à la création de la partition de données",
  "To encrypt it, install the appliance again: see docs/operations/disk-encryption.md":
    "Pour le chiffrer, réinstallez l’appliance : voir docs/operations/disk-encryption.md",
  "Secure Boot is off, so the TPM unlocks the disk for any system":
    "Secure Boot est désactivé, donc le TPM déverrouille le disque pour n’importe quel système",
  "A thief of the whole machine can read it": "Qui vole la machine entière peut le lire",
  "Enable Secure Boot: see docs/operations/secure-boot.md": "Activez Secure Boot : voir docs/operations/secure-boot.md",
  "Add a member in another zone; a single node can use its TPM instead (`disk.tpm`)":
    "Ajoutez un membre dans une autre zone ; un nœud seul peut utiliser son TPM à la place (`disk.tpm`)",
  "If you do not have the key, run `trousseau recovery-key replace` now":
    "Si vous n’avez pas la clé, lancez `trousseau recovery-key replace` maintenant",
  "The TPM is not used, because the cluster has other members": "Le TPM n’est pas utilisé, car le cluster a d’autres membres",
  "Add a member in another zone": "Ajoutez un membre dans une autre zone",
  "The TPM cannot be used: {}": "Le TPM est inutilisable : {*}",
  "Correct that, and reboot": "Corrigez cela, puis redémarrez",
  "If you do not have the key, run `trousseau recovery-key replace` first":
    "Si vous n’avez pas la clé, lancez d’abord `trousseau recovery-key replace`",
  "the block-store has not opened it": "le block-store ne l’a pas ouvert",
  "{} ({}) left": "il reste {*} ({*})",
  "its blocks are not counted": "ses blocs ne sont pas comptés",
  "The block-store has not opened disk {}": "Le block-store n’a pas ouvert le disque {}",
  "If this lasts, see `trousseau logs`, and run `trousseau restart block-store`":
    "Si cela dure, consultez `trousseau logs` et lancez `trousseau restart block-store`",
  "it does not respond": "il ne répond pas",
  "The node uses it again when it responds": "Le nœud le réutilise dès qu’il répond",
  "If it is dead, unplug it, and run `trousseau disk remove {}`": "S’il est hors d’usage, débranchez-le, puis lancez `trousseau disk remove {}`",
  "If it is dead, run `trousseau disk remove {}`": "S’il est hors d’usage, lancez `trousseau disk remove {}`",
  "Disk {} is missing: {}": "Le disque {} est absent : {*}",
  "Mount it (on an appliance: connect it), and the node uses it again":
    "Montez-le (sur une appliance : branchez-le), et le nœud l’utilise de nouveau",
  "Disk {} has failed ({}), and is draining: {}": "Le disque {} est en panne ({*}) et se vide : {*}",
  "Disk {} has failed ({})": "Le disque {} est en panne ({*})",
  "New blocks go to the other disks": "Les nouveaux blocs vont sur les autres disques",
  "Check its cable and the kernel's log": "Vérifiez son câble et le journal du noyau",
  "After a repair, run `trousseau restart block-store`": "Après réparation, lancez `trousseau restart block-store`",
  "The drain of disk {} has stopped, because the other disks are full: {}":
    "Le vidage du disque {} s’est arrêté, car les autres disques sont pleins : {*}",
  "Add a disk, delete objects, or run `trousseau disk drain --cancel {}`":
    "Ajoutez un disque, supprimez des objets, ou lancez `trousseau disk drain --cancel {}`",
  "Disk {} is draining: {}": "Le disque {} se vide : {*}",
  "Disk {} is drained": "Le disque {} est vidé",
  "Run `trousseau disk remove {}`": "Lancez `trousseau disk remove {}`",
  "no extra disk has the absolute path or id {}; `trousseau disk list` shows them":
    "aucun disque supplémentaire n’a le chemin absolu ou l’identifiant {} ; `trousseau disk list` les affiche",
  "The disk of the data directory has {} free of {}": "Le disque du répertoire de données a {*} libres sur {*}",
  "Metadata and small objects cannot use the extra disks":
    "Les métadonnées et les petits objets ne peuvent pas utiliser les disques supplémentaires",
  "Free space on that disk, or move the data directory to a larger one":
    "Libérez de la place sur ce disque, ou déplacez le répertoire de données sur un disque plus grand",
  "Do not delete them yet: their blocks may be on disk {}": "Ne les supprimez pas encore : leurs blocs sont peut-être sur le disque {}",
  "Bring that disk back, or remove it if it is dead": "Remettez ce disque en service, ou retirez-le s’il est hors d’usage",
  "is failing: {}": "est défaillant : {*}",
  "has used {} % of its rated endurance": "a consommé {} % de son endurance nominale",
  "is too hot": "est trop chaud",
  "Improve its cooling": "Améliorez son refroidissement",
  "It holds the node's data directory": "Il contient le répertoire de données du nœud",
  "Make sure that a backup or other nodes have the data, and replace the drive":
    "Vérifiez qu’une sauvegarde ou d’autres nœuds ont les données, puis remplacez le disque",
  "Replace the drive, and make a new backup": "Remplacez le disque, puis faites une nouvelle sauvegarde",
  "Run `trousseau disk drain {}` on that node, and replace the drive": "Lancez `trousseau disk drain {}` sur ce nœud, puis remplacez le disque",
  "The drive {} of {} {}": "Le disque {} de {} {*}",
  "bucket {}": "bucket {}",
  "Clients read from that store through node {}: keep both running":
    "Des clients lisent ce stockage à travers le nœud {} : laissez les deux en marche",
  "The import of {} from {} is unfinished": "L’import de {} depuis {} n’est pas terminé",
  "When no client writes to the old store any more, run `trousseau import` with --finish":
    "Quand plus aucun client n’écrit dans l’ancien stockage, lancez `trousseau import` avec --finish",
  "No objects would be lost": "Aucun objet ne serait perdu",
  "Objects would be lost, unless a backup has them": "Des objets seraient perdus, sauf si une sauvegarde les contient",
  "Whether objects would be lost is not known now": "On ne sait pas actuellement si des objets seraient perdus",
  "The store would keep working": "Le stockage continuerait de fonctionner",
  "The store would stop, or refuse uploads": "Le stockage s’arrêterait, ou refuserait les envois",
  "Whether the store would keep working is not known now": "On ne sait pas actuellement si le stockage continuerait de fonctionner",
  "Other homes would serve the web sites, if their DNS records point there":
    "D’autres foyers serviraient les sites web, si leurs enregistrements DNS y mènent",
  "Web sites could go offline": "Des sites web pourraient devenir inaccessibles",
  "The application {} would restart on {}": "L’application {} redémarrerait sur {list}",
  "The application {} would stop": "L’application {} s’arrêterait",
  "The application {} would stop, and lose all changes since its last backup":
    "L’application {} s’arrêterait, et perdrait toutes les modifications depuis sa dernière sauvegarde",
  "This is the only copy of your data": "C’est la seule copie de vos données",
  "The cluster has no backup": "Le cluster n’a aucune sauvegarde",
  "Replicas do not protect against deletion or ransomware": "Les répliques ne protègent ni d’une suppression ni d’un rançongiciel",
  "The first scheduled backup is not complete yet": "La première sauvegarde planifiée n’est pas encore terminée",
  "Set up a backup": "Mettez en place une sauvegarde",
  "The bucket {} is open to everybody, without a key": "Le bucket {} est ouvert à tout le monde, sans clé",
  "If that is not intended: `trousseau bucket public {} off`": "Si ce n’est pas voulu : `trousseau bucket public {} off`",
  "Not all buckets have been checked for public access yet": "L’accès public n’a pas encore été vérifié pour tous les buckets",
  "Each `trousseau overview` continues the check": "Chaque `trousseau overview` poursuit la vérification",
  "This node works": "Ce nœud fonctionne",
  "It has no replicas, so your data depends on its backups": "Il n’a pas de répliques, donc vos données dépendent de ses sauvegardes",
  "Save it with `aws s3api get-bucket-policy --bucket {} --query Policy --output text > policy.json`, correct it, and run `aws s3api put-bucket-policy --bucket {} --policy file://policy.json`":
    "Enregistrez-la avec `aws s3api get-bucket-policy --bucket {} --query Policy --output text > policy.json`, corrigez-la, puis lancez `aws s3api put-bucket-policy --bucket {} --policy file://policy.json`",
  "key {}": "clé {}",
  "Save it with `trousseau key policy {} > policy.json`, correct it, and run `trousseau key policy {} --file policy.json`":
    "Enregistrez-la avec `trousseau key policy {} > policy.json`, corrigez-la, puis lancez `trousseau key policy {} --file policy.json`",
  "A part of the policy of {} has no effect": "Une partie de la politique ({*}) est sans effet",
  "this node has no public address": "ce nœud n’a pas d’adresse publique",
  "Start it with --https [::]:443 --http [::]:80 --open-ports, and --domain NAME if you have one, or set [https] in node.toml":
    "Démarrez-le avec --https [::]:443 --http [::]:80 --open-ports, et --domain NOM si vous en avez un, ou réglez [https] dans node.toml",
  "{} is reachable: {} reached it from outside": "{} est joignable : {} l’a atteint de l’extérieur",
  "{} is not tested: that needs a member with public https in another zone":
    "{} n’est pas testé : il faut pour cela un membre avec un https public dans une autre zone",
  "{} fails for some or all visitors": "{} échoue pour certains visiteurs ou pour tous",
  "Set its record to your public address at your DNS provider, or configure [dns] in node.toml to update it automatically":
    "Chez votre fournisseur DNS, faites pointer son enregistrement vers votre adresse publique, ou configurez [dns] dans node.toml pour le mettre à jour automatiquement",
  "{} resolves to {}, which is not the address of a running node": "{} pointe vers {}, qui n’est pas l’adresse d’un nœud en marche",
  "{} has an AAAA record, {}, that points to no running node, and visitors try it first":
    "{} a un enregistrement AAAA, {}, qui ne mène à aucun nœud en marche, et les visiteurs l’essaient en premier",
  "Correct or remove this record at your DNS provider": "Corrigez ou supprimez cet enregistrement chez votre fournisseur DNS",
  "The public address has changed, and {} still resolves to {}": "L’adresse publique a changé, et {} pointe toujours vers {}",
  "{} has IPv6 only, which many visitors cannot use": "{} n’a qu’IPv6, que beaucoup de visiteurs ne peuvent pas utiliser",
  "Add an A record for a node with a public IPv4 address, which then relays their connections":
    "Ajoutez un enregistrement A pour un nœud qui a une adresse IPv4 publique ; il relaiera leurs connexions",
  "Port 443 of {} accepts no connection from outside": "Le port 443 de {} n’accepte aucune connexion de l’extérieur",
  "Set up port forwarding to the node, or open the port in the firewalls of the router and the host":
    "Redirigez le port vers le nœud, ou ouvrez-le dans les pare-feu du routeur et de l’hôte",
  "Port 80 of {} is blocked although port 443 works, so only https:// URLs work":
    "Le port 80 de {} est bloqué alors que le port 443 fonctionne, donc seules les URL https:// fonctionnent",
  "If the router forwards it, ask your ISP to unblock it, or omit --http":
    "Si le routeur le redirige, demandez à votre fournisseur d’accès de le débloquer, ou omettez --http",
  "{} does not serve {}: {}": "{} ne sert pas {} : {*}",
  "See `trousseau certificate list`, and check whether the router forwards port 443 to another device":
    "Consultez `trousseau certificate list`, et vérifiez si le routeur redirige le port 443 vers un autre appareil",
  "The records of {} are no longer updated: {}": "Les enregistrements de {} ne sont plus mis à jour : {*}",
  "Correct [dns] in node.toml and restart the node": "Corrigez [dns] dans node.toml et redémarrez le nœud",
  "If you fix the cause at the provider instead, run `trousseau restart names` and `trousseau reach`":
    "Si vous corrigez plutôt la cause chez le fournisseur, lancez `trousseau restart names` puis `trousseau reach`",
  "The records of {} cannot be changed: {}": "Les enregistrements de {} ne peuvent pas être modifiés : {*}",
  "Correct [dns] in node.toml; `trousseau reach` tries again": "Corrigez [dns] dans node.toml ; `trousseau reach` réessaie",
  "Zone {} is the only way between {} and {}": "La zone {} est le seul chemin entre {} et {}",
  "If it fails, they cannot reach each other, and the cluster may become unavailable":
    "Si elle tombe, ils ne peuvent plus se joindre, et le cluster peut devenir indisponible",
  "Make a node in another zone reachable: start {} or {} with `--open-ports`, or set up port forwarding for its mesh port (TCP)":
    "Rendez joignable un nœud d’une autre zone : démarrez {} ou {} avec `--open-ports`, ou redirigez son port de maillage (TCP)",
  "The cluster needs a new node first, because each copy needs a node of its own":
    "Le cluster a d’abord besoin d’un nouveau nœud, car chaque copie doit avoir son propre nœud",
  "Invite one: `trousseau invite`": "Invitez-en un : `trousseau invite`",
  "more than half of the voters must be online to replace a node": "plus de la moitié des votants doivent être en ligne pour remplacer un nœud",
  "If they never come back, see `trousseau cluster recover --help`": "S’ils ne reviennent jamais, consultez `trousseau cluster recover --help`",
  "{} is online": "{} est en ligne",
  "To retire it without risk: `trousseau layout remove {}`, `trousseau layout apply`, and later `trousseau node leave {}`":
    "Pour le retirer sans risque : `trousseau layout remove {}`, `trousseau layout apply`, et plus tard `trousseau node leave {}`",
  "{} is offline, or has no capacity": "{} est hors ligne, ou n’a pas de capacité",
  "Several nodes can take its place": "Plusieurs nœuds peuvent prendre sa place",
  "Choose one with --with": "Choisissez-en un avec --with",
  "Some data has no reachable copy, and {} may have it": "Certaines données n’ont aucune copie joignable, et {} les a peut-être",
  "Bring it back, or give that data up with `trousseau node revoke` and `trousseau layout remove`":
    "Remettez-le en service, ou renoncez à ces données avec `trousseau node revoke` et `trousseau layout remove`",
  "Other changes of the layout are staged": "D’autres modifications de la répartition sont en attente",
  "Apply them, or discard them: `trousseau layout revert`": "Appliquez-les, ou annulez-les : `trousseau layout revert`",
  "the staged layout is impossible, or has other changes; see `trousseau layout preview`":
    "la répartition en attente est impossible, ou contient d’autres modifications ; consultez `trousseau layout preview`",
  "No node was revoked": "Aucun nœud n’a été révoqué",
  "Cannot forward port {}: {}": "Impossible de rediriger le port {list} : {*}",
  "The router lost its port forwarding within the last hour, and the node has restored it":
    "Le routeur a perdu ses redirections de ports dans la dernière heure, et le nœud les a rétablies",
  "Each time, visitors wait for up to a minute": "À chaque fois, les visiteurs attendent jusqu’à une minute",
  "If it happens often, forward the ports in the router's settings": "Si cela arrive souvent, redirigez les ports dans les réglages du routeur",
  "Omit `--open-ports` if this host has a public address; otherwise check that it has a default route":
    "Omettez `--open-ports` si cet hôte a une adresse publique ; sinon, vérifiez qu’il a une route par défaut",
  "Allow UPnP or PCP in the router's settings, or set up port forwarding for port {} manually":
    "Autorisez UPnP ou PCP dans les réglages du routeur, ou redirigez le port {list} manuellement",
  "Set up port forwarding for port {} manually in the router's settings, or allow these ports in its UPnP and PCP rules":
    "Redirigez le port {list} manuellement dans les réglages du routeur, ou autorisez ces ports dans ses règles UPnP et PCP",
  "Remove the forwarding of port {} in the router's settings, or point it to this node":
    "Supprimez la redirection du port {list} dans les réglages du routeur, ou dirigez-la vers ce nœud",
  "Ask your ISP for a public IPv4 address, or point the host names to a node in another zone, which relays visitors":
    "Demandez une adresse IPv4 publique à votre fournisseur d’accès, ou faites pointer les noms d’hôte vers un nœud d’une autre zone, qui relaiera les visiteurs",
  "If this router is behind a second router of yours, set up port forwarding there, too":
    "Si ce routeur est derrière un second routeur à vous, redirigez-y aussi les ports",
  "Or keep {} instead of {} copies of each block: `trousseau layout copies {}`, {}":
    "Ou gardez {} copies de chaque bloc au lieu de {} : `trousseau layout copies {}`, {}",
  "add a node in its place, because each copy needs a node of its own: `trousseau invite` shows how; then `trousseau layout assign NEW-NODE`, {}":
    "ajoutez un nœud à sa place, car chaque copie doit avoir son propre nœud : `trousseau invite` explique comment ; puis `trousseau layout assign NEW-NODE`, {}",
  "Delete objects, or add a node: `trousseau invite` shows how; then `trousseau layout assign NEW-NODE`, `trousseau layout apply`":
    "Supprimez des objets, ou ajoutez un nœud : `trousseau invite` explique comment ; puis `trousseau layout assign NEW-NODE`, `trousseau layout apply`",
  "Or give {} fewer blocks: `trousseau layout assign {} --capacity SIZE`, `trousseau layout apply`":
    "Ou donnez moins de blocs à {} : `trousseau layout assign {} --capacity SIZE`, `trousseau layout apply`",
  "Add a node in another zone: `trousseau invite` shows how; then `trousseau layout assign NEW-NODE`, `trousseau layout copies 2`, `trousseau layout apply`":
    "Ajoutez un nœud dans une autre zone : `trousseau invite` explique comment ; puis `trousseau layout assign NEW-NODE`, `trousseau layout copies 2`, `trousseau layout apply`",
  "Add a node in another zone: `trousseau invite` shows how; then `trousseau layout assign NEW-NODE`, `trousseau layout apply`":
    "Ajoutez un nœud dans une autre zone : `trousseau invite` explique comment ; puis `trousseau layout assign NEW-NODE`, `trousseau layout apply`",
  "1 block has": "1 bloc n’a",
  "{} blocks have": "{} blocs n’ont",
  "{} no intact copy on a reachable node": "{*} aucune copie intacte sur un nœud joignable",
  "The affected objects are not known yet": "Les objets touchés ne sont pas encore connus",
  "No affected object was found; snapshots and unfinished uploads were not searched":
    "Aucun objet touché n’a été trouvé ; les instantanés et les envois inachevés n’ont pas été examinés",
  "These objects cannot be read: {}": "Ces objets sont illisibles : {}",
  "These objects cannot be read: {}, and at least {} more": "Ces objets sont illisibles : {}, et au moins {} autres",
  "Bring back {}": "Remettez en service {}",
  "Upload them again, or delete them": "Envoyez-les de nouveau, ou supprimez-les",
  "`trousseau restore` repairs those that a backup contains": "`trousseau restore` répare ceux qu’une sauvegarde contient",
  "`trousseau logs block-store` shows the cause": "`trousseau logs block-store` indique la cause",
  "{} in zone {} only": "{*} dans la zone {} seulement",
  "Keep the nodes in {} running, and see the findings about {}": "Laissez les nœuds de {} en marche, et consultez les constats sur {}",
  "The copies are being made, but the connection between the zones is too slow for this much data":
    "Les copies sont en cours, mais la connexion entre les zones est trop lente pour autant de données",
  "Pause large uploads until they are complete": "Suspendez les gros envois jusqu’à ce qu’elles soient terminées",
  "The newest changes of metadata may be in one zone only: a node of an earlier release leads their shard, and does not report this":
    "Les dernières modifications des métadonnées ne sont peut-être que dans une zone : un nœud d’une version antérieure dirige leur shard et ne le signale pas",
  "The newest changes of metadata may be in one zone only: the leader of their shard has not reported its progress yet":
    "Les dernières modifications des métadonnées ne sont peut-être que dans une zone : le nœud qui dirige leur shard n’a pas encore signalé sa progression",
  "Run `trousseau status` again in a minute": "Relancez `trousseau status` dans une minute",
  "Copies of blocks on {} are still to be made": "Des blocs de {} restent à copier",
  "Nodes of an earlier release, and nodes that have just started, do not report where these are missing":
    "Les nœuds d’une version antérieure, et ceux qui viennent de démarrer, n’indiquent pas où ces copies manquent",
  "{} written in the last {}": "{*} écrits depuis {*}",
  "{} are": "{*} sont",
  "{} and the newest changes of metadata are": "{*} et les dernières modifications des métadonnées sont",
  "The newest change of metadata is": "La dernière modification des métadonnées est",
  "The newest {} changes of metadata are": "Les {} dernières modifications des métadonnées sont",
  "Copies of {} will be made when the offline nodes are back": "Les copies de {*} seront faites au retour des nœuds hors ligne",
  ", last seen {} ago": ", vu pour la dernière fois il y a {*}",
  "Start it again, or repair its network connection": "Redémarrez-le, ou réparez sa connexion réseau",
  "If it never comes back: `trousseau node revoke {}`": "S’il ne revient jamais : `trousseau node revoke {}`",
  "{} in zone {} does not answer{} ({})": "{}, dans la zone {}, ne répond pas{*} ({*})",
  "{} answers, but its block-store does not ({})": "{} répond, mais pas son block-store ({*})",
  "See `trousseau services` and `trousseau logs block-store` on {}": "Consultez `trousseau services` et `trousseau logs block-store` sur {}",
  "The disk of {} has an older state than the cluster has seen, as after a restored backup of the disk":
    "Le disque de {} est dans un état plus ancien que celui que le cluster a connu, comme après la restauration d’une sauvegarde du disque",
  "The other nodes are sending it the missing data, and it does not vote until that is complete":
    "Les autres nœuds lui envoient les données manquantes, et il ne vote pas d’ici là",
  "Keep the other nodes running until then": "Laissez les autres nœuds en marche jusque-là",
  "{} has {}, not repaired yet": "{} a {*}, en attente de réparation",
  "See `trousseau logs block-store` on {}": "Consultez `trousseau logs block-store` sur {}",
  "If the number grows, the disk is failing: replace it": "Si ce nombre augmente, le disque est défaillant : remplacez-le",
  "The number can include requested blocks that no node has, even if they were never on this disk":
    "Ce nombre peut inclure des blocs demandés qu’aucun nœud ne possède, même s’ils n’ont jamais été sur ce disque",
  "If the log shows growing damage apart from those, the disk is failing: replace it":
    "Si le journal montre de plus en plus d’autres dommages, le disque est défaillant : remplacez-le",
  "It is full, and refuses new blocks": "Il est plein, et refuse les nouveaux blocs",
  "Or start {} with a larger --capacity": "Ou démarrez {} avec une valeur de --capacity plus grande",
  "{} has {} free of its capacity of {}": "{} a {*} libres sur sa capacité de {*}",
  "The disk of {} has {} free of {}": "Le disque de {} a {*} libres sur {*}",
  "{} answers, but has not accepted its missing data for {}": "{} répond, mais n’accepte plus ses données manquantes depuis {*}",
  "Check the disk and the network connection of {}, and see `trousseau logs` there":
    "Vérifiez le disque et la connexion réseau de {}, et consultez-y `trousseau logs`",
  "the other nodes are copying them{}": "les autres nœuds les copient{*}",
  "the other nodes copy them when it accepts blocks again": "les autres nœuds les copieront quand il acceptera de nouveau des blocs",
  "{} is missing {}; {}": "Il manque à {} {*} ; {*}",
  "has left": "est parti",
  "was revoked": "a été révoqué",
  "{} {}, but the layout still assigns it {}": "{} {*}, mais la répartition lui attribue encore {}",
  "Move these partitions to other nodes: {}": "Déplacez ces partitions vers d’autres nœuds : {*}",
  "Losing zone {} would lose data: all reachable voters of shard {} are there":
    "La perte de la zone {} ferait perdre des données : tous les votants joignables du shard {} s’y trouvent",
  "Keep the nodes in {} running until a node in another zone votes": "Laissez les nœuds de {} en marche jusqu’à ce qu’un nœud d’une autre zone vote",
  "A majority of their voters answers, so wait until these have elected a leader and caught up":
    "Une majorité de leurs votants répond : attendez qu’ils aient élu un leader et rattrapé leur retard",
  "If that takes too long, bring back {}": "Si cela dure trop longtemps, remettez en service {}",
  "{} has yet to apply {} changes of metadata": "{} doit encore appliquer {} modifications des métadonnées",
  "It has received {} so far": "Il a reçu {*} jusqu’ici",
  "The rest takes about {}": "Le reste prendra environ {*}",
  "All of their voters answer, so a new leader is elected within seconds":
    "Tous leurs votants répondent, donc un nouveau leader sera élu en quelques secondes",
  "Run `trousseau status` again": "Relancez `trousseau status`",
  "Bring back {}: more than half of the voters must reach each other":
    "Remettez en service {} : plus de la moitié des votants doivent pouvoir se joindre",
  "{} no leader, so objects there can be neither read nor written": "{*} pas de leader, donc on ne peut ni y lire ni y écrire d’objets",
  "Metadata of {} of {} shards is on {} of {} voters; missing: {}":
    "Les métadonnées de {} shards sur {} sont sur {} votants sur {} ; il manque : {}",
  "It catches up automatically when it is back": "Il rattrape automatiquement son retard à son retour",
  "After five minutes another node replaces it as a voter, if there is one":
    "Après cinq minutes, un autre nœud le remplace comme votant, s’il y en a un",
  "Do not stop a node until all voters have been added, which takes seconds if the disks have room":
    "N’arrêtez aucun nœud avant l’ajout de tous les votants, qui prend quelques secondes si les disques ont de la place",
  "{} of {} shards do not have their {} voters yet": "{} shards sur {} n’ont pas encore leurs {} votants",
  "Shard {} has": "Le shard {} n’a",
  "Shards {} have": "Les shards {} n’ont",
  "The disk is healthy": "Le disque est en bon état",
  "Some data cannot be reached now": "Certaines données sont actuellement inaccessibles",
  "Everything that was acknowledged is on the disks of offline nodes": "Tout ce qui a été confirmé se trouve sur les disques de nœuds hors ligne",
  "Some data cannot be reached now: see below": "Certaines données sont actuellement inaccessibles : voir ci-dessous",
  "The layout keeps one copy of each block, so the loss of any storage node would lose data":
    "La répartition ne garde qu’une copie de chaque bloc, donc la perte de n’importe quel nœud de stockage ferait perdre des données",
  "Bring back {}: check `trousseau logs` there, and the network connection":
    "Remettez en service {} : vérifiez-y `trousseau logs`, ainsi que la connexion réseau",
  "The only copies were on former members of the cluster ({})": "Les seules copies étaient sur d’anciens membres du cluster ({})",
  "Upload these objects again, or delete them": "Envoyez de nouveau ces objets, ou supprimez-les",
  "{} of {} partitions have no reachable copy": "{} partitions sur {} n’ont aucune copie joignable",
  "Requests for objects with blocks in them (about {} % of all blocks) fail with 503":
    "Les requêtes pour les objets qui y ont des blocs (environ {} % de tous les blocs) échouent avec le code 503",
  "The copies on {} are not known yet: the blocks are being counted, or there are too many small ones to compare":
    "Les copies sur {} ne sont pas encore connues : le comptage des blocs est en cours, ou il y a trop de petits blocs à comparer",
  "Run `trousseau status` again in a few minutes": "Relancez `trousseau status` dans quelques minutes",
  "the other nodes have all blocks": "les autres nœuds ont tous les blocs",
  "{} of {} partitions may be complete in one zone only": "{} partitions sur {} ne sont peut-être complètes que dans une zone",
  "The copies on {} are still being compared with those on other nodes; meanwhile {}":
    "Les copies sur {} sont en cours de comparaison avec celles des autres nœuds ; en attendant, {*}",
  "{} of {} partitions have only one reachable copy, on {}": "{} partitions sur {} n’ont qu’une copie joignable, sur {}",
  "Do not stop or restart that node before the others are back and have caught up":
    "N’arrêtez pas et ne redémarrez pas ce nœud avant que les autres soient revenus et à jour",
  "{} of {} partitions are complete on no reachable node: {} each have some of the blocks":
    "{} partitions sur {} ne sont complètes sur aucun nœud joignable : {} ont chacun une partie des blocs",
  "Do not stop or restart any of them: they copy the missing blocks to each other within a few minutes":
    "N’arrêtez et ne redémarrez aucun d’eux : ils s’échangent les blocs manquants en quelques minutes",
  "all copies of {} of {} partitions are there": "toutes les copies de {} partitions sur {} s’y trouvent",
  "{} of {} partitions are complete nowhere else": "{} partitions sur {} ne sont complètes nulle part ailleurs",
  "Bring the offline nodes back, or change the layout so that other nodes make copies: see below":
    "Remettez en service les nœuds hors ligne, ou modifiez la répartition pour que d’autres nœuds fassent des copies : voir ci-dessous",
  "The nodes copy the missing blocks automatically": "Les nœuds copient automatiquement les blocs manquants",
  "If this persists, see `trousseau logs block-store` on each node": "Si cela persiste, consultez `trousseau logs block-store` sur chaque nœud",
  "Losing zone {} would lose data: {}": "La perte de la zone {} ferait perdre des données : {*}",
  "This node does not know the layout, and reaches no node that knows it":
    "Ce nœud ne connaît pas la répartition, et ne joint aucun nœud qui la connaisse",
  "Run `trousseau status` on a node that stores blocks": "Lancez `trousseau status` sur un nœud qui stocke des blocs",
  "Blocks are moving to the new layout; `trousseau layout` shows the progress":
    "Les blocs migrent vers la nouvelle répartition ; `trousseau layout` indique l’avancement",
  "No blocks are assigned to {}, although it has capacity": "Aucun bloc n’est attribué à {}, bien qu’il ait de la capacité",
  "To use it: `trousseau layout assign {}`, `trousseau layout apply`; or remove it: `trousseau node leave {}`":
    "Pour l’utiliser : `trousseau layout assign {}`, `trousseau layout apply` ; ou retirez-le : `trousseau node leave {}`",
  "Staged changes of the layout cannot be applied: {}": "Les modifications en attente de la répartition sont inapplicables : {*}",
  "`trousseau layout revert` discards them": "`trousseau layout revert` les annule",
  "Changes of the layout are staged, but not applied": "Des modifications de la répartition sont en attente, mais pas appliquées",
  "`trousseau layout preview` shows what would move; `trousseau layout apply` applies them; or discard them: `trousseau layout revert`":
    "`trousseau layout preview` montre ce qui serait déplacé ; `trousseau layout apply` les applique ; ou annulez-les : `trousseau layout revert`",
  "Losing zone {} would lose {}": "La perte de la zone {list} ferait perdre des {noun}",
  "The other copies are being made": "Les autres copies sont en cours",
  "Whether a further loss would lose {} is not known yet: see below":
    "On ne sait pas encore si une perte de plus ferait perdre des {noun} : voir ci-dessous",
  "Losing zone {} would stop the store until it is back": "La perte de la zone {list} arrêterait le stockage jusqu’à son retour",
  "Uploads fail now, because too few nodes accept blocks": "Les envois échouent actuellement, car trop peu de nœuds acceptent des blocs",
  "Losing zone {} would make uploads fail until it is back": "La perte de la zone {list} ferait échouer les envois jusqu’à son retour",
  "Any one zone may be lost: no {} would be lost, and the store would keep working":
    "N’importe quelle zone peut être perdue : il n’y aurait aucune perte parmi les {noun}, et le stockage continuerait de fonctionner",
  "No single failure would lose {}": "Aucune panne isolée ne ferait perdre des {noun}",
  "the backup to {} was interrupted": "la sauvegarde vers {} a été interrompue",
  "The last scheduled backup on {} reported a problem": "La dernière sauvegarde planifiée sur {} a signalé un problème",
  "Correct it, then run on {}: `trousseau backup now`": "Corrigez-le, puis lancez sur {} : `trousseau backup now`",
  "The scheduled backup on {} has failed: {}": "La sauvegarde planifiée sur {} a échoué : {*}",
  "The node retries at least once an hour": "Le nœud réessaie au moins une fois par heure",
  "To retry at once, run on {}: `trousseau backup now`": "Pour réessayer tout de suite, lancez sur {} : `trousseau backup now`",
  "The scheduled backup on {} has been running for more than a day": "La sauvegarde planifiée sur {} dure depuis plus d’un jour",
  "`trousseau logs backup-writer` shows its progress": "`trousseau logs backup-writer` indique son avancement",
  "If there is none, check the target and restart the node": "Si elle n’avance pas, vérifiez la destination et redémarrez le nœud",
  "The server {} has its data": "Le serveur {} a ses données",
  "Each of {} installed servers has its data": "Chacun des {} serveurs installés a ses données",
  "{} on one node only": "{*} sur un seul nœud",
  "It has no backup": "Il n’a aucune sauvegarde",
  "Its last backup was made {} ago; later changes would be lost with this node":
    "Sa dernière sauvegarde date d’il y a {*} ; les modifications ultérieures seraient perdues avec ce nœud",
  "No backup from this node is recorded; release 0.2 did not record them":
    "Aucune sauvegarde de ce nœud n’est enregistrée ; la version 0.2 ne les enregistrait pas",
  "The first backup of {} on any node began {} ago": "La première sauvegarde de {}, tous nœuds confondus, a commencé il y a {*}",
  "The time of its last backup cannot be read now": "La date de sa dernière sauvegarde est actuellement illisible",
  "Run this regularly on {}: `trousseau backup --server {}`": "Lancez régulièrement sur {} : `trousseau backup --server {}`",
  "It writes to the bucket {} on the same node, so run `trousseau backup TARGET` after it":
    "Cette commande écrit dans le bucket {} du même nœud, donc lancez ensuite `trousseau backup TARGET`",
  "The data of the server {} is on {} only": "Les données du serveur {} ne sont que sur {}",
  "The server {} on {} sees all its clients as 127.0.0.1": "Le serveur {} sur {} voit tous ses clients comme 127.0.0.1",
  "Many programs trust this address without a password": "Beaucoup de programmes font confiance à cette adresse sans mot de passe",
  "Make sure that the program admits its clients from other addresses, then run on {}: `trousseau withdraw {} --loopback-clients`":
    "Vérifiez que le programme accepte ses clients depuis d’autres adresses, puis lancez sur {} : `trousseau withdraw {} --loopback-clients`",
  "The application {} hides the site {} of the bucket {}": "L’application {} masque le site {} du bucket {}",
  "The host of S3 or of the console hides the site {} of the bucket {}": "L’hôte de S3 ou de la console masque le site {} du bucket {}",
  "Give one of them another name": "Donnez un autre nom à l’un des deux",
  "The server {} on {} runs without its folder {}": "Le serveur {} sur {} tourne sans son dossier {}",
  "If it has run with this folder, it may have read these secrets": "S’il a tourné avec ce dossier, il a pu lire ces secrets",
  "Install it with another `--folder`, or run on {}: `trousseau withdraw {} --folder`":
    "Installez-le avec un autre `--folder`, ou lancez sur {} : `trousseau withdraw {} --folder`",
  "The state of the cluster is not known: {}": "L’état du cluster est inconnu : {*}",
  "See `trousseau services` on this node": "Consultez `trousseau services` sur ce nœud",
  "metadata of this node does not answer; see `trousseau services` and `trousseau logs metadata`":
    "le service metadata de ce nœud ne répond pas ; consultez `trousseau services` et `trousseau logs metadata`",
  "{} ago": "il y a {*}",
  "No cluster has admitted this node yet, so it serves no requests": "Aucun cluster n’a encore admis ce nœud, donc il ne sert aucune requête",
  "`trousseau logs bus` on this node shows whether it reaches the cluster, and `trousseau logs membership` whether it was refused":
    "`trousseau logs bus` sur ce nœud indique s’il joint le cluster, et `trousseau logs membership` s’il a été refusé",
  "`trousseau invite` on a node of the cluster creates a new invitation; from another home, it needs a public address (`--address`)":
    "`trousseau invite` sur un nœud du cluster crée une nouvelle invitation ; depuis un autre foyer, il faut une adresse publique (`--address`)",
  "This node has left its cluster or was revoked, so it serves no requests":
    "Ce nœud a quitté son cluster ou a été révoqué, donc il ne sert aucune requête",
  "To add it again, run `trousseau invite` on a node of the cluster, and start this node with the invitation and an empty data directory":
    "Pour l’ajouter de nouveau, lancez `trousseau invite` sur un nœud du cluster, puis démarrez ce nœud avec l’invitation et un répertoire de données vide",
  "No node of the cluster knows this node, so it serves no requests": "Aucun nœud du cluster ne connaît ce nœud, donc il ne sert aucune requête",
  "Either it was revoked or has left while it was unreachable, or it joined a moment ago":
    "Soit il a été révoqué ou retiré pendant qu’il était injoignable, soit il vient de rejoindre le cluster",
  "If this lasts longer than a minute, run `trousseau invite` on a node of the cluster, and start this node with the invitation and an empty data directory":
    "Si cela dure plus d’une minute, lancez `trousseau invite` sur un nœud du cluster, puis démarrez ce nœud avec l’invitation et un répertoire de données vide",
  "The disk of this node is locked, so it serves no requests": "Le disque de ce nœud est verrouillé, donc il ne sert aucune requête",
  "Start a member in another zone, or send the recovery key: `ssh root@HOST unlock < FILE`":
    "Démarrez un membre dans une autre zone, ou envoyez la clé de secours : `ssh root@HOST unlock < FILE`",
  "No member unlocks a node that was revoked": "Aucun membre ne déverrouille un nœud révoqué",
};

/** Common errors, the rights of applications, and phrases from elsewhere that findings include. */
export const ERRORS = {
  "other nodes cannot reach this one: start it with --mesh [::]:3901 (`mesh` of [cluster] in node.toml)":
    "les autres nœuds ne peuvent pas joindre celui-ci : démarrez-le avec --mesh [::]:3901 (`mesh` de [cluster] dans node.toml)",
  "the user name or the password is wrong": "le nom d’utilisateur ou le mot de passe est incorrect",
  "too many attempts; try again in {} s": "trop de tentatives ; réessayez dans {} s",
  "a password needs {} to {} characters": "un mot de passe doit avoir de {} à {} caractères",
  "this password is too easy to guess": "ce mot de passe est trop facile à deviner",
  "this link has expired, or has already been used": "ce lien a expiré, ou a déjà servi",
  "this attempt has expired; try again": "cette tentative a expiré ; réessayez",
  "the confirmation has expired": "la confirmation a expiré",
  "the session has ended; log in again": "la session est terminée ; reconnectez-vous",
  "the account has just changed; try again": "le compte vient de changer ; réessayez",
  "too many logins are waiting for the identity provider; try again":
    "trop de connexions attendent le fournisseur d’identité ; réessayez",
  "these credentials belong to another user": "ces identifiants appartiennent à un autre utilisateur",
  "this is your only way to log in; add another first": "c’est votre seul moyen de connexion ; ajoutez-en d’abord un autre",
  "this passkey is not registered here": "cette passkey n’est pas enregistrée ici",
  "the passkey was used at another origin": "la passkey a été créée pour une autre adresse",
  "the limit is {} passkeys": "la limite est de {} passkeys",
  "the identity provider has failed: {}": "le fournisseur d’identité a échoué : {}",
  "the identity provider has not asked you to log in again": "le fournisseur d’identité ne vous a pas demandé de vous reconnecter",
  "this identity at the provider belongs to another user": "cette identité chez le fournisseur appartient à un autre utilisateur",
  "{}; ask an operator for an invitation": "{*} ; demandez une invitation à un opérateur",
  "no user has this identity": "aucun utilisateur n’a cette identité",
  "the name at the provider is not a valid user name": "le nom chez le fournisseur n’est pas un nom d’utilisateur valide",
  "the name belongs to another user": "ce nom appartient à un autre utilisateur",
  "If that is impossible, `trousseau cluster recover {}` shows how to continue with the other nodes, and what may be lost":
    "Si c’est impossible, `trousseau cluster recover {}` montre comment continuer avec les autres nœuds, et ce qui peut être perdu",
  ", none received in the last minute": ", aucun reçu depuis une minute",
  ", about {} left": ", encore environ {*}",
  "it is no longer a member": "il n’est plus membre",
  "the node is unreachable: {}": "le nœud est injoignable : {*}",
  "the service is not running": "le service ne tourne pas",
  "the connection is closed": "la connexion est fermée",
  "the connection was closed before the response": "la connexion a été fermée avant la réponse",
  "no router found for port forwarding": "aucun routeur trouvé pour la redirection de ports",
  "the router does not respond to PCP, NAT-PMP or UPnP": "le routeur ne répond ni à PCP, ni à NAT-PMP, ni à UPnP",
  "the router forwards it to another device": "le routeur le redirige vers un autre appareil",
  "the router has no public address": "le routeur n’a pas d’adresse publique",
  "the router forbids ports below 1024": "le routeur interdit les ports inférieurs à 1024",
  "the access key or the secret key is wrong": "la clé d’accès ou la clé secrète est incorrecte",
  "the command has expired; try again": "la commande a expiré ; réessayez",
  "this key has sent too many commands: wait for two minutes": "cette clé a envoyé trop de commandes : attendez deux minutes",
  "this key may not use this command; `trousseau key role` gives it a role":
    "cette clé n’a pas droit à cette commande ; `trousseau key role` lui donne un rôle",
  "a user's access key may not use this command; log in as the user":
    "la clé d’accès d’un utilisateur n’a pas droit à cette commande ; connectez-vous avec son compte",
  "you may use this command only for your own account and buckets, or with a role":
    "cette commande est réservée à votre propre compte et à vos buckets, sauf si vous avez un rôle",
  "This node cannot reach a majority of its cluster": "Ce nœud ne peut pas joindre la majorité de son cluster",
  "Until it can, operators can only look, and other users cannot log in":
    "En attendant, les opérateurs ne peuvent que consulter, et les autres utilisateurs ne peuvent pas se connecter",
  "this node cannot reach a majority of its cluster": "ce nœud ne peut pas joindre la majorité de son cluster",
  "{} is locked in the web console": "{} est verrouillé dans la console web",
  "To unlock it, run this on the node's host or over ssh: `trousseau config set console.allow+={}`":
    "Pour le déverrouiller, lancez sur l’hôte du nœud ou par ssh : `trousseau config set console.allow+={}`",
  "{} can be changed only on the node's host or over ssh": "{} ne peut être modifié que sur l’hôte du nœud ou par ssh",
  "{} gives the node access to its host, so it cannot be changed over ssh or in the web console; run the command on the host":
    "{} donne au nœud un accès à son hôte, et n’est donc modifiable ni par ssh ni dans la console web ; lancez la commande sur l’hôte",
  "an option of `trousseau up` overrides {}; change that option, or start the node without it":
    "une option de `trousseau up` remplace {} ; modifiez cette option, ou démarrez le nœud sans elle",
  "another change is not confirmed yet; run `config confirm` or `config rollback` first":
    "une autre modification n’est pas encore confirmée ; lancez d’abord `config confirm` ou `config rollback`",
  "no change is waiting for a confirmation": "aucune modification n’attend de confirmation",
  "the change is still being applied; try again in a few seconds": "la modification est en cours d’application ; réessayez dans quelques secondes",
  "the node is stopping or restarting; try again": "le nœud s’arrête ou redémarre ; réessayez",
  "the nodes of `up --nodes` share their configuration; edit it, and restart that command":
    "les nœuds de `up --nodes` partagent leur configuration ; modifiez-la, puis relancez cette commande",
  "{} is not a host name": "{} n’est pas un nom d’hôte",
  "{} is in use": "{} est déjà utilisé",
  "metadata is unavailable: {}": "les métadonnées sont indisponibles : {*}",
  "no space left for metadata": "il n’y a plus de place pour les métadonnées",
  "quota exceeded: {}": "quota dépassé : {*}",
  "The bucket may hold at most {} objects, older versions included": "Le bucket peut contenir au plus {} objets, anciennes versions comprises",
  "The bucket may hold at most {} bytes, older versions included": "Le bucket peut contenir au plus {} octets, anciennes versions comprises",
  "no such access key": "cette clé d’accès n’existe pas",
  "a key with this name or id already exists": "une clé avec ce nom ou cet identifiant existe déjà",
  "a user or an access key with this name already exists": "un utilisateur ou une clé d’accès porte déjà ce nom",
  "a bucket or alias {} already exists": "un bucket ou un alias {} existe déjà",
  "bucket {} is not empty; delete its objects first": "le bucket {} n’est pas vide ; supprimez d’abord ses objets",
  "no bucket {}; see `trousseau bucket list`": "le bucket {} n’existe pas ; consultez `trousseau bucket list`",
  "bucket {} already has a key {}; choose another name": "le bucket {} a déjà une clé {} ; choisissez un autre nom",
  "key {} has other rights; an operator can remove it with `trousseau key delete`":
    "la clé {} a d’autres droits ; un opérateur peut la supprimer avec `trousseau key delete`",
  "bucket {} has a PublicAccessBlock, which forbids public policies; remove it first with `aws s3api delete-public-access-block`":
    "le bucket {} a un PublicAccessBlock, qui interdit les politiques publiques ; supprimez-le d’abord avec `aws s3api delete-public-access-block`",
  "The bucket has a PublicAccessBlock, which forbids public policies": "Le bucket a un PublicAccessBlock, qui interdit les politiques publiques",
  "bucket {} is still public because of another statement of its policy: `trousseau explain {}/KEY` names it, `aws s3api put-bucket-policy` changes it":
    "le bucket {} reste public à cause d’une autre instruction de sa politique : `trousseau explain {}/KEY` la nomme, `aws s3api put-bucket-policy` la modifie",
  "bucket {} has reached the limit of {} snapshots; delete one first":
    "le bucket {} a atteint la limite de {} instantanés ; supprimez-en un d’abord",
  "no user {}; see `trousseau user list`": "l’utilisateur {} n’existe pas ; consultez `trousseau user list`",
  "user {} is suspended; run `trousseau user resume {}` first": "l’utilisateur {} est suspendu ; lancez d’abord `trousseau user resume {}`",
  "user {} already has a key {}; choose another name": "l’utilisateur {} a déjà une clé {} ; choisissez un autre nom",
  "a group {} already exists": "un groupe {} existe déjà",
  "no group {}; see `trousseau group list`": "le groupe {} n’existe pas ; consultez `trousseau group list`",
  "{} is not a valid name: use 1 to {} lower-case letters, digits, '.', '_', '-' and '@', and begin with a letter or a digit":
    "{} n’est pas un nom valide : utilisez de 1 à {} lettres minuscules, chiffres, '.', '_', '-' et '@', et commencez par une lettre ou un chiffre",
  "unknown node {}; members: {}": "nœud {} inconnu ; membres : {}",
  "the layout has changed; review it again": "la répartition a changé ; examinez-la de nouveau",
  "this node has no [backup] section in its node.toml": "ce nœud n’a pas de section [backup] dans son node.toml",
  "a backup is already running; `trousseau status` shows its result": "une sauvegarde est déjà en cours ; `trousseau status` en indique le résultat",
  "a backup or a restore is running; try again later": "une sauvegarde ou une restauration est en cours ; réessayez plus tard",
  "the backup target does not respond": "la destination des sauvegardes ne répond pas",
  "the target has no backups": "la destination ne contient aucune sauvegarde",
  "cannot back up to {}: {}": "impossible de sauvegarder vers {} : {*}",
  "the file is empty or was corrupted in transit; try again": "le fichier est vide ou a été altéré pendant le transfert ; réessayez",
  "another command is still running; see `server result`": "une autre commande est encore en cours ; consultez `server result`",
  "the command failed or was interrupted:": "la commande a échoué ou a été interrompue :",
  "the Compose file is empty": "le fichier Compose est vide",
  "the user is suspended": "l’utilisateur est suspendu",
  "the user owns the bucket": "le bucket appartient à l’utilisateur",
  "the bucket is shared with the user": "le bucket est partagé avec l’utilisateur",
  "the bucket is shared with the group {}": "le bucket est partagé avec le groupe {}",
  "it is a root key": "c’est une clé root",
  "the key has the right to read the bucket": "la clé a le droit de lire le bucket",
  "the object's access control list allows it": "la liste de contrôle d’accès de l’objet l’autorise",
  "no rule allows it": "aucune règle ne l’autorise",
  "a policy or an ACL may apply to users and keys that only operators see":
    "une politique ou une ACL peut s’appliquer à des utilisateurs et à des clés que seuls les opérateurs voient",
  "{} has no TXT record yet": "{} n’a pas encore d’enregistrement TXT",
  "the TXT record of {} holds another proof": "l’enregistrement TXT de {} contient une autre preuve",
  "the TXT record of {} is not a proof": "l’enregistrement TXT de {} n’est pas une preuve",
  "Name servers can take an hour to see a change": "Les serveurs de noms peuvent mettre une heure à voir un changement",
};

/** Texts that the node assembles from several pieces, and units. */
export const COMPOSED = {
  "Create one with the value {}": "Créez-en un avec la valeur {list}",
  "Change it to the value {}": "Donnez-lui la valeur {list}",
  "statement {} of the bucket's policy allows it": "l’instruction {} de la politique du bucket l’autorise",
  "statement {} of the bucket's policy denies it": "l’instruction {} de la politique du bucket l’interdit",
  "If it never comes back: `trousseau node revoke {}`; then {}": "S’il ne revient jamais : `trousseau node revoke {}` ; puis {*}",
  "The clock of {} shows {}, {} ahead of the expected time": "L’horloge de {} indique {}, soit {*} d’avance sur l’heure attendue",
  "The clock of {} shows {}, {} behind the expected time": "L’horloge de {} indique {}, soit {*} de retard sur l’heure attendue",
  "{} has no certificate: {}": "{} n’a pas de certificat : {*}",
  "The certificate of {} has expired: {}": "Le certificat de {} a expiré : {*}",
  "The certificate of {} expires in {}: {}": "Le certificat de {} expire dans {*} : {*}",
  "The drive {} ({}) of {} {}": "Le disque {} ({}) de {} {*}",
  "{}, about {}": "{*}, environ {*}",
  "node {}: {}": "nœud {} : {*}",
  "{} at {}: Connection refused": "{} à {} : connexion refusée",
  "1 block": "1 bloc",
  "{} blocks": "{} blocs",
  "1 damaged block": "1 bloc endommagé",
  "{} damaged blocks": "{} blocs endommagés",
  "has 1 unreadable sector": "a 1 secteur illisible",
  "has {} unreadable sectors": "a {} secteurs illisibles",
  "has {} reallocated sectors": "a {} secteurs réalloués",
};

export default {...FINDINGS, ...ERRORS, ...COMPOSED};
