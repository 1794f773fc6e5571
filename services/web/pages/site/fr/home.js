// The French strings of a user's first page. Translated by a model.

export default {
  "All buckets": "Tous les buckets",
  "Back up or sync your devices with rclone, restic or any S3 client.":
    "Sauvegardez ou synchronisez vos appareils avec rclone, restic ou tout client S3.",
  "Connect an application": "Connecter une application",
  "Drop a folder, and it is online. Then add your own domain.":
    "Déposez un dossier, et il est en ligne. Ajoutez ensuite votre propre domaine.",
  "Get a key": "Obtenir une clé",
  "Hello, {}": "Bonjour, {}",
  "Keep files in a private bucket, and share them by link or with other members.":
    "Gardez vos fichiers dans un bucket privé, et partagez-les par lien ou avec d’autres membres.",
  "Last change": "Dernière modification",
  "Publish a site": "Publier un site",
  "Publish a website": "Publier un site web",
  "Recently changed": "Modifiés récemment",
  "Store files": "Stocker des fichiers",
  "Welcome, {}": "Bienvenue, {}",
  "Your files and websites, on machines that your community runs.": "Vos fichiers et vos sites web, sur les machines de votre collectif.",
  "Your storage": "Votre espace",
  "Your storage is almost full. Delete files, older versions or snapshots, or ask your operator for a larger quota.":
    "Votre espace est presque plein. Supprimez des fichiers, d’anciennes versions ou des instantanés, ou demandez un quota plus grand à votre opérateur.",
  "of {} used": "utilisés sur {}",
  "used, with no limit": "utilisés, sans limite",
};
