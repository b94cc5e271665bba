import{c as o}from"/assets/chunk-C6RGQFH3.js";import"/assets/chunk-VP2YNUZV.js";import"/assets/chunk-ZDTLQBQL.js";export{o as SourceDialog};
