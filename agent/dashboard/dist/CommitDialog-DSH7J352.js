import{d as o}from"/assets/chunk-CZJYQNW2.js";import"/assets/chunk-XTARK75F.js";import"/assets/chunk-ES5JMVXP.js";import"/assets/chunk-F3I3ZMWP.js";export{o as CommitDialog};
